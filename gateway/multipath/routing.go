package multipath

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/gateway/multipath/forward"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// State says what a path does with commands.
type State uint8

const (
	// Opening holds commands, because the path is new.
	Opening State = iota
	// Owning executes them here.
	Owning
	// Forwarding sends them to the owner.
	Forwarding
	// Moving holds them, because a gateway is about to serve the unit.
	Moving
	// Stalled follows when Opening or Moving lasts too long. It holds only the commands that need the owner.
	Stalled
	// Offered is a standby whose owner is silent. A command that needs the owner is held, and triggers a takeover.
	Offered
	// Standby refuses the commands that need the owner.
	Standby
)

// routing is one period in which a path keeps the same state and the same owner. It is immutable. Every change makes a
// new one, so calls detect a change by comparing pointers.
type routing struct {
	course
	since time.Time
	// over is closed when the next routing replaces this one.
	over chan struct{}
}

// course is where a path sends commands.
type course struct {
	State
	// owner and link are set only in the state Forwarding.
	owner *peer
	link  *forward.Client
}

// State returns the present state.
func (p *Path) State() State { return p.routing.Load().State }

// reroute makes steer choose the routing again, and then retry the held calls. It does not block.
func (p *Path) reroute() {
	p.reroutes.Add(1)
	waits.Wake(p.rerouteDue)
}

// hold parks a call until the next reroute. The second argument is the path's count of reroutes from before the call
// found that it must wait. If the count has moved since, the awaited event may already have happened, so hold wakes
// steer itself.
func (p *Path) hold(c *Call, reroutes uint64) {
	p.mu.Lock()
	if p.ended {
		p.mu.Unlock()
		c.finish(Detached)
		return
	}
	p.held = append(p.held, c)
	p.mu.Unlock()
	if p.reroutes.Load() != reroutes {
		waits.Wake(p.rerouteDue)
	}
}

// steer is the path's goroutine for routing. After each wake-up it chooses the routing, passes it to the front end and
// the lanes, and retries the held calls.
func (p *Path) steer(ctx context.Context) {
	var attaching sync.WaitGroup
	defer attaching.Wait()
	for again := waits.Forever; ; {
		open := waits.Nap(ctx, again, p.rerouteDue)
		p.mu.Lock()
		again = p.chooseLocked()
		held := p.held
		p.held, p.ended = nil, !open
		p.mu.Unlock()
		w := p.reportState()
		for _, l := range p.order.lanes() {
			l.follow(w, &attaching)
			l.enter(w, &attaching)
		}
		for _, c := range held {
			c.Route()
		}
		p.changed.Wake()
		if !open {
			return
		}
	}
}

// reportState reports the present state to the front end if that has not seen it yet, and returns the routing.
func (p *Path) reportState() *routing {
	w := p.routing.Load()
	if p.told.Load() != w {
		p.front.Steered(w.State)
		p.told.Store(w)
	}
	return w
}

// change runs edit with p.mu held, and updates the path's routing and claim before it unlocks.
func (p *Path) change(edit func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	edit()
	p.chooseLocked()
	p.reroute()
}

// chooseLocked derives the routing from all that the path knows, and publishes the path's claim. It returns how soon it
// must run again because a deadline passes.
func (p *Path) chooseLocked() (again time.Duration) {
	old, now, grace := p.routing.Load(), time.Now(), p.node.times().Hold
	others := p.node.claimsOf(p)
	if t := p.ownership; t != nil && others.epoch > t.epoch() && !p.node.traits.NoEpochs {
		t.end(errTaken)
	}
	switch {
	case old.State == Forwarding:
		p.expected = old.owner.lastState.Load().heard.Add(grace)
	case old.State == Owning && others.linked > 0:
		p.expected = now.Add(grace)
	}
	next, again := course{State: Standby}, waits.Forever
	switch {
	case p.isServingLocked():
		next.State = Owning
	case others.ready.link != nil && !p.ownership.isLive():
		next = others.ready
	case p.trying || p.leaving || p.ownership.isLive() || others.claimed || now.Before(p.expected):
		next.State, again = old.State, old.since.Add(grace).Sub(now)
		if !slices.Contains([]State{Opening, Moving, Stalled}, old.State) {
			next.State, again = Moving, grace
		} else if again <= 0 {
			next.State, again = Stalled, waits.Forever
		}
		if now.Before(p.expected) {
			again = min(again, p.expected.Sub(now))
		}
	case p.ownerSilent:
		next.State = Offered
	}
	if next != old.course {
		p.routing.Store(&routing{next, now, make(chan struct{})})
		p.reroutes.Add(1)
		close(old.over)
	}
	p.node.publish(p, p.claimLocked())
	return again
}

func (p *Path) isServingLocked() bool {
	return p.ownership.isLive() && p.ownership.active && !p.leaving
}

// claimLocked returns what this gateway announces about the unit. The zero value means no claim.
func (p *Path) claimLocked() claim {
	c := claim{Trying: p.trying && waits.IsClosed(p.begun), Leaving: p.leaving, Ready: p.isServingLocked()}
	if t := p.ownership; t.isLive() {
		c.Epoch, c.Movable = t.epoch(), t.handle.Attachment().Movable()
	}
	return c
}
