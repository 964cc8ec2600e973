package copyset

import (
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
)

// The leader may be far from a gateway, or slow. So a follower serves a read that names a position of the log
// (backend.Op.After), once it has reached that position. The gateway gets positions from the leader's answers, and names
// one that covers every change which the read must see.
//
// A follower never lets a read wait. In any doubt it refuses, and the gateway asks another replica.

var (
	errAskLeader error = &backend.NotLeaderError{}

	followerServes = planted.MarkRare("read: a follower serves it")
	followerBehind = planted.MarkRare("read: a follower refuses it, because it lacks a change")
)

// position returns a position that covers all changes which this replica has applied.
func (p *progress) position() backend.Position {
	return backend.Position{Term: p.appliedTerm.Load(), Index: p.changed.Load()}
}

// hearsLeader reports whether this follower has heard from its leader lately. One that is cut off would not learn that
// the volume has a new owner.
func (r *reader) hearsLeader() bool {
	return time.Since(r.net.LeaderHeard()) < r.times.Suspect || planted.ReadCutOff.Planted()
}

// readableAtFollower is reader.readable for a read with a position. It returns nil or errAskLeader.
func (r *reader) readableAtFollower(op *backend.Op, redo uint64) error {
	applied := r.applied.Load()
	switch {
	case applied < op.After.Index && !planted.ReadBehind.Planted(), r.appliedTerm.Load() < op.After.Term:
		followerBehind.Reached()
		return errAskLeader
	// In these cases the files may differ from what the applied entries say.
	case applied < r.ceiling.Load(), applied < r.installingUpTo.Load(), !r.verifier.ready(), r.failed.Load() != nil,
		redo%2 == 1, r.gate.redo.Load() != redo, r.belowFloor(op.Chunk.ID):
		return errAskLeader
	case r.state.EpochFor(op) != op.Epoch, r.state.CheckFence(op) != nil:
		return errAskLeader
	}
	return nil
}

// doneAtFollower answers a read with a position, after the store has read. It starts the repair of a damaged block, but
// leaves the read to another replica.
func (n *readQuery) doneAtFollower() {
	r := n.r
	if repairable(n.q.Err) {
		r.repairs.request(n.q.Chunk, n.q.Volume, func(error) {})
	}
	if n.q.Err != nil || r.readableAtFollower(n.op, n.redo) != nil {
		n.answer(errAskLeader)
		return
	}
	r.served(n.op, &n.q)
	n.answer(nil)
}
