package copyset

import (
	"context"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// claimTimeout bounds how long a follower waits for the leadership that it has asked for.
const claimTimeout = 2 * time.Second

// claim has the leader transfer the leadership to this follower, and returns when it leads. It is
// for clients that reach this replica, but not the leader.
func (r *Replica) claim(ctx context.Context) error {
	leader, term := r.node.Leader()
	if leader == 0 || leader == r.opts.Self {
		return r.notLeader()
	}
	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	r.slog.Info("asks for the leadership: a client cannot reach the leader", "leader", uint32(leader), "term", term)
	if err := r.net.Claim(leader); err != nil {
		return fmt.Errorf("%w: ask %v for the leadership of %v: %w", backend.ErrUnreachable, leader, r.opts.ID, err)
	}
	next, err := r.node.AwaitLeader(ctx, term)
	if err != nil || next != r.opts.Self {
		return r.notLeader()
	}
	return nil
}

// Stuck returns for how long a leader has not got any change through although some are under way. 0
// on a follower.
func (r *Replica) Stuck() time.Duration {
	r.prop.mu.Lock()
	defer r.prop.mu.Unlock()
	if !r.prop.leading || r.prop.ops == 0 && len(r.prop.inflight) == 0 {
		return 0
	}
	return time.Since(r.prop.progress)
}
