package multipath

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// Only the owner decides to move a unit that it serves, so two gateways cannot compete for it. The owner has the facts
// for that decision, because every session of the unit has a lane there. This file decides on moves, and handover.go
// carries them out.

// moveReason is the reason for a move, in the words of the log.
type moveReason string

const (
	storageStalled  moveReason = "its requests get no answer at this gateway"
	drained         moveReason = "this gateway is being drained"
	noLocalSessions moveReason = "its hosts use only other gateways"
	followLoad      moveReason = "the other gateway gets its IO"
	spread          moveReason = "the other gateway has fewer units"
)

const (
	// loadPeriod is the period over which IO is counted. It is also how long a unit must stay before a followLoad or
	// spread move, and how old every link must be before a spread move.
	loadPeriod = 10 * time.Second
	// leastLoad is the least number of commands that a gateway must forward in one period for the unit to move there. In
	// addition, nine tenths of all the unit's IO must be forwarded.
	leastLoad = 5
)

// cooldown is how long a unit stays after each followLoad or spread move, so that it cannot move back and forth quickly.
// The back-off starts over once the unit has stayed for twice cooldown.Last.
var cooldown = timing.Backoff{First: 30 * time.Second, Last: 2 * time.Hour, Factor: 4}

// history records the earlier moves of a unit. Each owner passes it to the next.
type history struct {
	// Motive is the reason for the last move.
	Motive moveReason
	// Moves counts the followLoad and spread moves, and selects the step of cooldown.
	Moves int
	// Settled says that a followLoad move has undone a spread move, so spread is not tried again.
	Settled bool
	// Copysets are those that an earlier owner could not reach. Every later owner must show that it reaches them.
	Copysets []backend.CopysetID
}

// unitUsage is the state from which the owner decides on moves. Path.mu guards it.
type unitUsage struct {
	history
	// arrived is when this gateway became the owner, lastLocalSession when the unit last had a session at this gateway,
	// and counted when the present loadPeriod began.
	arrived, lastLocalSession, counted time.Time
	// busiest is the other gateway to which the last period's load would move the unit, or "".
	busiest string
	// attempted is the reason for the last attempted move.
	attempted moveReason
	// moving says that a move is under way.
	moving bool
	// failures counts the failed attempts to move for the reason in attempted.
	failures int
	// obstacle says why the last attempt has failed.
	obstacle string
	// notBefore is the earliest time for the next attempt.
	notBefore time.Time
}

// start starts the statistics of a new owner. o is the offer with which the unit came, or nil.
func (r *unitUsage) start(o *offer) {
	now := time.Now()
	r.arrived, r.lastLocalSession, r.counted = now, now, now
	if o != nil {
		r.history = o.history
	}
}

// observe updates the statistics from the unit's lanes.
func (r *unitUsage) observe(lanes []*Lane, now time.Time) {
	if slices.ContainsFunc(lanes, func(l *Lane) bool { return l.session != nil }) {
		r.lastLocalSession = now
	}
	if now.Sub(r.counted) < loadPeriod {
		return
	}
	loads, total := map[string]uint64{}, uint64(0)
	for _, l := range lanes {
		n := l.load.Swap(0)
		loads[l.from], total = loads[l.from]+n, total+n
	}
	r.counted, r.busiest = now, ""
	for name, n := range loads {
		if n >= leastLoad && loads[""]*10 <= total && n > loads[r.busiest] {
			r.busiest = name
		}
	}
	if now.Sub(r.arrived) > cooldown.At(2) { // after 8 minutes, the volume might not use those copysets any more
		r.Copysets = nil
	}
	if now.Sub(r.arrived) > 2*cooldown.Last {
		r.Moves = 0
	}
}

// after returns the history that the next owner gets.
func (h history) after(m moveReason) history {
	if m == followLoad || m == spread {
		h.Moves++
	}
	h.Settled, h.Motive = m == followLoad && (h.Settled || h.Motive == spread), m
	return h
}

func (n *Node) reviewUnits(ctx context.Context) {
	accompanied := false // a gateway that has always been alone has nothing to decide
	for range waits.Ticks(ctx, backend.MultipathHeartbeat) {
		accompanied = accompanied || len(n.allPeers()) > 0
		if accompanied || n.Mesh.draining.Load() {
			for _, p := range n.allPaths() {
				p.review(ctx)
			}
		}
	}
}

// review starts a move of the unit if there is a reason.
func (p *Path) review(ctx context.Context) {
	p.mu.Lock()
	defer p.mu.Unlock()
	n, t, now := p.node, p.ownership, time.Now()
	if !t.isLive() {
		if p.ownerSilent { // check again whether the owner, which had stopped answering, is back
			waits.Wake(p.woken)
		}
		return
	}
	n.publish(p, p.claimLocked())
	lanes := p.order.lanes()
	p.reviewIsolationLocked(lanes, now)
	t.observe(lanes, now)
	if t.moving {
		return
	}
	m := p.planLocked(lanes, now)
	if m == nil || m.Motive != t.attempted {
		t.failures, t.notBefore = 0, now
	}
	if m == nil || now.Before(t.notBefore) || m.Motive == spread && n.spreading.Swap(true) {
		return
	}
	t.moving, t.attempted = true, m.Motive
	n.running.Go(func() {
		err := m.run(ctx)
		if m.Motive == spread {
			n.spreading.Store(false)
		}
		p.change(func() {
			p.leaving, t.moving = false, false
			if err != nil {
				if t.failures == 0 && m.Motive != spread && ctx.Err() == nil {
					p.log.Info("the logical unit stays at this gateway", "although", m.Motive, "reason", err)
				}
				t.failures, t.obstacle, t.notBefore = t.failures+1, err.Error(), time.Now().Add(retryPause.At(t.failures))
			}
		})
		p.reconsider()
	})
}

// planLocked returns the move that is due, or nil.
func (p *Path) planLocked(lanes []*Lane, now time.Time) *move {
	n, t := p.node, p.ownership
	plan := func(why moveReason, fits func(candidate) bool) *move {
		to := slices.DeleteFunc(n.candidates(p, lanes), func(c candidate) bool { return !fits(c) })
		if len(to) == 0 && why != drained {
			return nil
		}
		if why == spread { // the emptiest gateway comes first, or another would get more than its share and pass it on
			slices.SortStableFunc(to, func(a, b candidate) int { return len(a.Claims) - len(b.Claims) })
		}
		return &move{p, t, to, offer{Volume: p.opts.Volume, Spec: p.opts.Spec, Units: n.units(), history: t.after(why)}}
	}
	stayed := now.Sub(t.arrived)
	switch copysets, stalled := t.handle.Attachment().Stalled(n.times().Silent); {
	case stalled:
		if m := plan(storageStalled, func(candidate) bool { return true }); m != nil {
			m.Copysets = copysets
			return m
		}
	case !t.active:
	case n.Mesh.draining.Load():
		return plan(drained, func(c candidate) bool { return !c.Draining })
	case now.Sub(t.lastLocalSession) > n.times().Renew:
		return plan(noLocalSessions, func(c candidate) bool { return !c.Draining && c.hosts > 0 })
	case stayed < loadPeriod || t.Moves > 0 && stayed < cooldown.At(t.Moves-1):
	case t.busiest != "":
		return plan(followLoad, func(c candidate) bool { return !c.Draining && c.name == t.busiest })
	case slices.ContainsFunc(n.allPeers(), (*peer).isNew): // wait, so that gateways that start together get their shares together
	case !t.Settled && !n.spreading.Load() && slices.ContainsFunc(n.allPeers(), func(o *peer) bool { return n.outweighs(o.lastState.Load()) }):
		return plan(spread, func(c candidate) bool { return n.outweighs(c.peerState) && c.hosts == countHosts(lanes, "") })
	}
	return nil
}

// outweighs reports whether moving one unit from this gateway to a peer would improve the balance.
func (n *Node) outweighs(peer *peerState) bool {
	return peer.link != nil && !peer.Draining && n.units() >= len(peer.Claims)+2
}

func (o *peer) isNew() bool {
	news := o.lastState.Load()
	return news.link != nil && time.Since(news.linked) <= loadPeriod
}

// candidate is a gateway to which a unit may go.
type candidate struct {
	name string
	*peerState
	// hosts counts the hosts that reach the unit through this candidate.
	hosts int
}

// candidates returns the linked peers, sorted so that those which the most hosts reach come first.
func (n *Node) candidates(p *Path, lanes []*Lane) (all []candidate) {
	for _, o := range n.allPeers() {
		if news := o.lastState.Load(); news.link != nil {
			all = append(all, candidate{o.name, news, countHosts(lanes, o.name)})
		}
	}
	slices.SortFunc(all, func(a, b candidate) int {
		return cmp.Or(b.hosts-a.hosts, cmp.Compare(rank(a.name, p.opts.ID), rank(b.name, p.opts.ID)))
	})
	return all
}

// countHosts counts the hosts that have a lane through the named gateway, or through any gateway for "".
func countHosts(lanes []*Lane, through string) int {
	hosts := map[string]bool{}
	for _, l := range lanes {
		if through == "" || l.from == through {
			hosts[l.host] = true
		}
	}
	return len(hosts)
}
