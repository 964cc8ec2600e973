package copyset

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/backend/internal/raftnode"
	"github.com/opencurve/curve-nbd/backend/internal/rare"
)

// leadership is one term of this replica as the leader.
type leadership = raftnode.Leadership

// hintWait is how long a deposed leader waits to learn who leads, before it refuses the
// operations that it never proposed.
const hintWait = 50 * time.Millisecond

// role reacts to changes of the leadership. Its methods run on one goroutine of the raft node.
type role struct {
	*core
	prop            *proposer
	announcedLeader backend.ServerID
	announcedTerm   uint64
	// lastYield is nil until this replica has handed over before it served.
	lastYield atomic.Pointer[yield]
}

// yield is when a new leader handed over, and for how long it had applied nothing.
type yield struct {
	at    time.Time
	after time.Duration
}

// Elected implements raftnode.Role. The barrier is a command.
func (r *role) Elected(l *leadership, applied func(error)) {
	if err := r.failure(); err != nil {
		applied(err)
		return
	}
	r.prop.begin(applied)
	r.spawn(func() { r.yieldIfStuck(l) })
}

// yieldAfter is how long a new leader may apply nothing of what is committed, before it hands over. The time doubles
// if the leadership comes back soon, so that one of the replicas serves if all are slow.
const yieldAfter = 2 * time.Second

var yielded = rare.Mark("raft: a new leader cannot apply its log, and hands over")

// yieldIfStuck hands over a leadership that does not begin to serve, as when the disk is full or hangs. Its heartbeats
// would keep the other replicas from electing one that can.
func (r *role) yieldIfStuck(l *leadership) {
	applied, since, patience := r.applied.Load(), time.Now(), yieldAfter
	if last := r.lastYield.Load(); last != nil && time.Since(last.at) < 4*last.after {
		patience = 2 * last.after
	}
	for range await.Ticks(l.Ctx, yieldAfter/8) {
		if r.lead.Load() == l {
			return
		}
		if now := r.applied.Load(); now != applied || now >= r.node.CommitIndex() {
			applied, since = now, time.Now()
		}
		if time.Since(since) < patience || len(r.node.Voters()) < 2 {
			continue
		}
		r.slog.Warn("hands over before it has served: it cannot apply its log", "term", l.Term, "applied", applied)
		r.lastYield.Store(&yield{time.Now(), patience})
		yielded.Reached()
		ctx, cancel := context.WithTimeout(l.Ctx, yieldAfter)
		_, _ = r.node.Transfer(ctx, 0, nil) // if the leadership lasts, the loop tries again
		cancel()
		since = time.Now()
	}
}

// Serve implements raftnode.Role.
func (r *role) Serve(l *leadership) {
	r.prop.open()
	r.lead.Store(l)
	r.slog.Info("leads", "term", l.Term)
	r.announce(r.opts.Self, l.Term)
}

// Deposed implements raftnode.Role. It fails all proposals that were not applied, also entries that were
// proposed after raft had stepped down.
func (r *role) Deposed(l *leadership) {
	wasReady := r.lead.Swap(nil) != nil
	unsent := r.prop.depose(backend.ErrOutcomeUnknown)
	r.gate.recheck()
	if wasReady {
		r.slog.Info("leads no longer", "term", l.Term)
		r.announce(0, l.Term)
	}
	answer := func() {
		ctx, cancel := context.WithTimeout(r.ctx, hintWait)
		defer cancel()
		_, _ = r.node.AwaitLeader(ctx, l.Term) // without one, the error has no hint
		r.prop.reject(unsent, r.notLeader())
	}
	if len(unsent) > 0 && !r.spawn(answer) {
		answer() // closing: it does not wait
	}
}

// LeaderChanged implements raftnode.Role. It reports who leads if it is another replica. It does not report
// that no leader is known: the last one may still lead the others.
func (r *role) LeaderChanged() {
	leader, term := r.node.Leader()
	if leader != 0 && leader != r.opts.Self {
		r.announce(leader, term)
	}
}

func (r *role) announce(leader backend.ServerID, term uint64) {
	if term < r.announcedTerm || term == r.announcedTerm && leader == r.announcedLeader {
		return
	}
	r.announcedLeader, r.announcedTerm = leader, term
	r.opts.LeaderChanged(r.opts.ID, leader, term)
}
