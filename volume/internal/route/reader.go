package route

import (
	"errors"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// A read that may be trusted goes to the replica that the backend chooses, which may be a follower. If that one refuses,
// fails or is late, a second replica is chosen, with more time. After that the read goes to the leader like any other
// operation, so only the leader's errors ever reach a client.

const (
	// maxChoices is how often a replica is chosen for one read.
	maxChoices = 2
	// secondTimeout is the timeout at the second replica, as a multiple of the usual one.
	secondTimeout = 8
)

// chooseReader sets the server, position and timeout of a read, and reports whether it goes to a follower.
func (c *copyset) chooseReader(o *Operation) (follower bool) {
	op := o.op
	if !o.mayTrust || op.Len == 0 || o.choices == maxChoices || !c.followersMayServe(spanOf(op)) {
		return false
	}
	op.Server, op.Timeout = c.router.readers.ChooseReader(c.route.leader, c.search.peers, o.failedAt, op.Len)
	if o.choices > 0 {
		op.Timeout *= secondTimeout
	}
	if op.Server == c.route.leader {
		return false
	}
	op.After = c.written.after(spanOf(op))
	op.Flags |= backend.FlagTrusted
	o.generation = c.trust.generation
	return true
}

// followersMayServe reports whether a position is known that covers all changes of a span.
//
// A change without an outcome has no position yet, and replicas apply it at different times. If two reads went to
// different replicas meanwhile, the later one could return the older data.
func (c *copyset) followersMayServe(s span) bool {
	if !c.route.open() || c.trust.server != c.route.leader || !c.written.isWhole(c.trust.generation) || c.written.abandoned != 0 {
		return false
	}
	for o, left := c.oldest, c.changes; left > 0; o = o.newer {
		if !o.changes() {
			continue
		}
		if spanOf(o.op).overlaps(s) {
			return false
		}
		left--
	}
	return c.router.readers != nil
}

// needsOtherReader reports whether a read that has come back must be sent to another replica.
func (c *copyset) needsOtherReader(o *Operation) bool {
	op := o.op
	if op.After.IsZero() {
		return op.Timeout > 0 && errors.Is(op.Err, backend.ErrLate)
	}
	return op.Err != nil || o.generation != c.trust.generation || !c.followersMayServe(spanOf(op))
}

// PrefersFollower reports whether a trusted read of some bytes would go to a follower, if it could.
func (r *Router) PrefersFollower(id backend.CopysetID, bytes int64) bool {
	if r.readers == nil {
		return false
	}
	c := r.copyset(id)
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.route.open() {
		return false
	}
	server, _ := r.readers.ChooseReader(c.route.leader, c.search.peers, 0, bytes)
	return server != c.route.leader
}

// IsNear reports whether a copyset is known to have a replica on this machine.
func (r *Router) IsNear(id backend.CopysetID) bool {
	if r.readers == nil {
		return false
	}
	c := r.copyset(id)
	c.mu.Lock()
	defer c.mu.Unlock()
	return r.readers.IsNear(c.route.leader) || slices.ContainsFunc(c.search.peers, r.readers.IsNear)
}
