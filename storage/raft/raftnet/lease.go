package raftnet

import (
	"context"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// leading is the state of a group as the leader. Group.mu guards it.
type leading struct {
	on   bool
	term uint64
	// since is when Lead was called. Answers to earlier pings do not count.
	since instant
	// released says that Release has ended the lease, so that pings now end the followers' promises.
	released bool
	// alone says that this replica is the only voter, so its lease needs no promises.
	alone bool
	// reported is the latest end of a lease that LeaseUntil may have returned. Until then this
	// replica holds back votes too, because it counts itself among those that promised.
	reported instant
}

// Lead starts a leadership in term: from now on, pings ask the followers for promises, and their
// answers make the lease.
func (g *Group) Lead(term uint64) {
	g.mu.Lock()
	if g.isClosed {
		g.mu.Unlock()
		return
	}
	g.observeLocked(term)
	g.leading.on, g.leading.term, g.leading.released = true, term, false
	g.leading.since = g.net.now()
	g.stopCampaignLocked()
	for _, m := range g.members {
		m.acked, m.askedAt, m.promisedAt, m.released, m.freed, m.urgent = 0, 0, 0, 0, false, false
	}
	g.computeLeaseLocked()
	g.markUrgentLocked()
	g.mu.Unlock()
	g.net.pingNow(g.peers())
	g.confirm()
}

// Follow ends the leadership.
func (g *Group) Follow() {
	g.mu.Lock()
	g.leading.on = false
	g.dropLeaseLocked()
	g.mu.Unlock()
	g.confirm()
}

// Abdicate makes raft leave term, if it is still in it. It is for a leader that has called Follow before raft
// stepped down. Raft would otherwise go on leading without a lease, and refuse its vote to the others.
func (g *Group) Abdicate(term uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.isClosed {
		g.adoptTermLocked(term + 1)
	}
}

// LeaseUntil returns when the lease ends, on the monotonic clock, or zero if there is no lease. Release or a newer term
// may end it early.
func (g *Group) LeaseUntil() time.Time {
	g.net.activity.note()
	until := instant(g.lease.Load())
	if until == 0 {
		return time.Time{}
	}
	if until == never {
		return g.aloneUntil()
	}
	return g.net.time(until)
}

// aloneUntil returns the lease of a single voter, which each call renews.
func (g *Group) aloneUntil() time.Time {
	g.mu.Lock()
	defer g.mu.Unlock()
	if instant(g.lease.Load()) != never {
		return time.Time{}
	}
	g.leading.reported = g.net.now().add(g.net.opts.Lease)
	return g.net.time(g.leading.reported)
}

// dropLeaseLocked ends the lease, and with it all pauses.
func (g *Group) dropLeaseLocked() {
	g.resumeLocked()
	g.leading.alone = false
	g.lease.Store(0)
	g.changed.Wake()
}

// computeLeaseLocked computes the end of the lease from the promises of a majority. Each promise
// counts from when the ping was sent. This replica always counts as promised.
func (g *Group) computeLeaseLocked() {
	d := &g.leading
	if !d.on || d.released || g.term != d.term || len(g.voters) == 0 || g.votes.unanswered > 0 {
		// If a RequestVote is unanswered, raft may be voting for another candidate.
		g.lease.Store(0)
		return
	}
	need := g.followersNeededLocked()
	if need == 0 {
		d.alone = true
		g.lease.Store(int64(never))
		g.changed.Wake()
		return
	}
	acks := make([]instant, 0, 8)
	for _, m := range g.members {
		if m.acked > 0 && slices.Contains(g.voters, m.id) {
			acks = append(acks, m.acked)
		}
	}
	if len(acks) < need {
		g.lease.Store(0)
		return
	}
	slices.Sort(acks)
	until := acks[len(acks)-need]
	if until != instant(g.lease.Load()) {
		g.lease.Store(int64(until))
		d.reported = max(d.reported, until)
		g.changed.Wake()
	}
}

// markUrgentLocked makes the next ping to every voter contain this group.
func (g *Group) markUrgentLocked() {
	for _, id := range g.voters {
		if id != g.net.opts.Self {
			g.memberLocked(id).urgent = true
		}
	}
}

// peers lists the other voters.
func (g *Group) peers() []backend.ServerID {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(g.voters), func(id backend.ServerID) bool { return id == g.net.opts.Self })
}

// pingNow sends a ping to some peers at once.
func (n *Net) pingNow(ids []backend.ServerID) {
	for _, id := range ids {
		if p := n.peer(id); p != nil {
			waits.Wake(p.pingNow)
		}
	}
}

// AwaitLease waits for a lease. If there is none, it sends a ping at once. It returns ErrNotLeader
// if this replica does not lead.
func (g *Group) AwaitLease(ctx context.Context) error {
	timer := time.NewTimer(g.net.opts.Ping)
	defer timer.Stop()
	for {
		g.mu.Lock()
		now := g.net.now()
		if instant(g.lease.Load()) > now {
			g.mu.Unlock()
			return nil
		}
		if d := &g.leading; !d.on || d.released || g.term != d.term {
			g.mu.Unlock()
			return backend.ErrNotLeader
		}
		var ask []backend.ServerID
		for _, id := range g.voters {
			if id == g.net.opts.Self {
				continue
			}
			if m := g.memberLocked(id); !m.urgent && (m.askedAt == 0 || now-m.askedAt > instant(g.net.times.RoundTrip/10)) {
				m.urgent = true
				ask = append(ask, id)
			}
		}
		changed := g.changed.Wait()
		g.mu.Unlock()
		g.net.pingNow(ask)
		timer.Reset(g.net.opts.Ping)
		select {
		case <-changed:
		case <-timer.C:
		case <-g.closed:
			return backend.ErrClosed
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Release ends the lease and the followers' promises, before a leadership transfer. It waits a moment for their
// answers. Lead starts the lease again. TimeoutNow calls Release if nobody has done so.
func (g *Group) Release(ctx context.Context) {
	g.mu.Lock()
	if d := &g.leading; !d.on || d.released {
		g.mu.Unlock()
		return
	}
	g.leading.released = true
	g.leading.reported = 0
	g.dropLeaseLocked()
	g.markUrgentLocked()
	g.mu.Unlock()
	g.deliverHeldVotes()
	g.net.pingNow(g.peers())

	timer := time.NewTimer(g.net.times.RoundTrip)
	defer timer.Stop()
	for {
		g.mu.Lock()
		open := 0
		for _, m := range g.members {
			if !m.freed && slices.Contains(g.voters, m.id) {
				open++
			}
		}
		changed := g.changed.Wait()
		g.mu.Unlock()
		if open == 0 {
			return
		}
		select {
		case <-changed:
		case <-timer.C:
			return
		case <-g.closed:
			return
		case <-ctx.Done():
			return
		}
	}
}
