package copyset

import (
	"context"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

// leadership is one term of this replica as the leader.
type leadership = raftnode.Leadership

// role reacts to changes of the leadership. Its methods run on one goroutine of the raft node.
type role struct {
	*core
	prop            *proposer
	announcedLeader backend.ServerID
	announcedTerm   uint64
}

// Elected implements raftnode.Role. Its barrier is a command of state.KindBarrier.
func (r *role) Elected(l *leadership, applied func(error)) {
	if err := r.failure(); err != nil {
		applied(err)
		return
	}
	r.prop.begin(applied)
}

// Serve implements raftnode.Role.
func (r *role) Serve(l *leadership) {
	r.prop.open()
	r.lead.Store(l)
	r.slog.Info("leads", "term", l.Term)
	r.announce(r.opts.Self, l.Term)
}

// Deposed implements raftnode.Role. It fails all proposals that were not applied, including those that were proposed
// after raft had stepped down.
func (r *role) Deposed(l *leadership) {
	wasReady := r.lead.Swap(nil) != nil
	unsent := r.prop.depose(backend.ErrOutcomeUnknown)
	r.gate.recheck()
	if wasReady {
		r.slog.Info("leads no longer", "term", l.Term)
		r.announce(0, l.Term)
	}
	answer := func() {
		ctx, cancel := context.WithTimeout(r.ctx, r.times.RoundTrip)
		defer cancel()
		_, _ = r.node.AwaitLeader(ctx, l.Term) // without a new leader, the error names none
		r.prop.reject(unsent, r.notLeader())
	}
	if len(unsent) > 0 && !r.spawn(answer) {
		answer() // the replica is closing, so this returns at once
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
