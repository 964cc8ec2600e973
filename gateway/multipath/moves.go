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

// Only the owner decides that a unit which it serves goes elsewhere, so two gateways cannot pull at it. It knows enough,
// because every session of the unit has a lane there. This file has the reasons, and handover.go carries them out.

// moveReason is the reason for a move, as the log has it.
type moveReason string

const (
	storageStalled  moveReason = "its requests get no answer at this gateway"
	drained         moveReason = "this gateway is being drained"
	noLocalSessions moveReason = "its hosts use only other gateways"
	followLoad      moveReason = "the other gateway gets its IO"
	spread          moveReason = "the other gateway has fewer units"
)

const (
	// loadPeriod is the time over which IO is counted, and the least that a unit or a link must have lasted for a move
	// that only makes things faster.
	loadPeriod = 10 * time.Second
	// A unit follows its IO if nine tenths of it are forwarded in one period, and at least leastLoad commands by one gateway.
	leastLoad = 5
)

// rest is how long a unit stays after each move for the sake of speed. It starts anew after twice its longest time.
var rest = timing.Backoff{First: 30 * time.Second, Last: 2 * time.Hour, Factor: 4}

// history goes with a unit from owner to owner.
type history struct {
	Motive moveReason
	// Moves counts those for the sake of speed.
	Moves int
	// Settled says that the hosts have not followed a move for the sake of balance, so that there is no second one.
	Settled bool
	// Copysets were out of reach for an earlier owner. Each next one must reach them.
	Copysets []backend.CopysetID
}

// unitUsage is what the owner keeps for its decision. The lock of the path guards it.
type unitUsage struct {
	history
	// lastLocalSession is when the unit last had a session at this gateway, and counted when the period of its load began.
	arrived, lastLocalSession, counted time.Time
	// busiest is the other gateway that has got the IO in the last period, or "".
	busiest string
	// attempted is the motive of the last move, and moving says that it is under way.
	attempted moveReason
	moving    bool
	// failures counts the moves that have failed, obstacle says why the last one has, and notBefore is the next attempt.
	failures  int
	obstacle  string
	notBefore time.Time
}

func (r *unitUsage) settle(o *offer) {
	now := time.Now()
	r.arrived, r.lastLocalSession, r.counted = now, now, now
	if o != nil {
		r.history = o.history
	}
}

// observe looks at the lanes of the unit.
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
	if now.Sub(r.arrived) > rest.At(2) { // the volume may have left them
		r.Copysets = nil
	}
	if now.Sub(r.arrived) > 2*rest.Last {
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
		if p.offered { // a silent owner may be heard on its link again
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
	case stayed < loadPeriod || t.Moves > 0 && stayed < rest.At(t.Moves-1):
	case t.busiest != "":
		return plan(followLoad, func(c candidate) bool { return !c.Draining && c.name == t.busiest })
	case slices.ContainsFunc(n.allPeers(), (*peer).isNew): // gateways that start together get their shares together
	case !t.Settled && !n.spreading.Load() && slices.ContainsFunc(n.allPeers(), func(o *peer) bool { return n.outweighs(o.news.Load()) }):
		return plan(spread, func(c candidate) bool { return n.outweighs(c.peerState) && c.hosts == countHosts(lanes, "") })
	}
	return nil
}

// outweighs says whether a unit less here and one more at a peer would be better.
func (n *Node) outweighs(peer *peerState) bool {
	return peer.link != nil && !peer.Draining && n.units() >= len(peer.Claims)+2
}

func (o *peer) isNew() bool {
	news := o.news.Load()
	return news.link != nil && time.Since(news.linked) <= loadPeriod
}

// candidate is a gateway to which a unit may go.
type candidate struct {
	name string
	*peerState
	// hosts counts those that reach the unit through it.
	hosts int
}

// candidates returns the linked peers, first those that most hosts reach.
func (n *Node) candidates(p *Path, lanes []*Lane) (all []candidate) {
	for _, o := range n.allPeers() {
		if news := o.news.Load(); news.link != nil {
			all = append(all, candidate{o.name, news, countHosts(lanes, o.name)})
		}
	}
	slices.SortFunc(all, func(a, b candidate) int {
		return cmp.Or(b.hosts-a.hosts, cmp.Compare(rank(a.name, p.opts.ID), rank(b.name, p.opts.ID)))
	})
	return all
}

// countHosts counts those with a lane through a gateway, or through any for "".
func countHosts(lanes []*Lane, through string) int {
	hosts := map[string]bool{}
	for _, l := range lanes {
		if through == "" || l.from == through {
			hosts[l.host] = true
		}
	}
	return len(hosts)
}
