package copyset

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/copyset/raftnet"
)

const (
	// memberTimeout bounds the probes before one change of the configuration.
	memberTimeout = 10 * time.Second
	probeTimeout  = 500 * time.Millisecond
)

// termOf is the term of an entry.
func (r *Replica) termOf(index uint64) (uint64, error) {
	var entry raft.Log
	if err := r.log.GetLog(index, &entry); err != nil {
		return 0, fmt.Errorf("entry %d: %w", index, err)
	}
	return entry.Term, nil
}

// TransferLeadership makes a voter the leader, and returns when it leads. 0 chooses the voter
// whose log is most up to date. A follower can only get the leadership itself: it asks the leader.
func (r *Replica) TransferLeadership(ctx context.Context, to backend.ServerID) error {
	if to == r.opts.Self && r.lead.Load() == nil {
		return r.claim(ctx)
	}
	if r.lead.Load() == nil {
		return r.notLeader()
	}
	voters := r.node.Voters()
	if to != 0 && !slices.Contains(voters, to) {
		return fmt.Errorf("%w: %v is not a voter of %v, which are %v", backend.ErrInvalid, to, r.opts.ID, voters)
	}
	if to == r.opts.Self {
		return nil
	}
	leader, err := r.node.Transfer(ctx, to, r.drain)
	switch {
	case errors.Is(err, backend.ErrNotLeader):
		return r.notLeader()
	case err != nil:
		r.reads.recheck() // they may have waited for the lease
		return fmt.Errorf("transfer the leadership of %v: %w", r.opts.ID, err)
	case to != 0 && leader != to:
		return fmt.Errorf("%v is led by %v now, not by %v", r.opts.ID, leader, to)
	}
	return nil
}

// drain is a raftnode.Drain. Operations that arrive meanwhile wait.
func (r *Replica) drain(ctx context.Context) (resume func(), err error) {
	r.prop.pause(true)
	select {
	case <-r.prop.drained():
	case <-ctx.Done():
		err = ctx.Err()
	}
	return func() { r.prop.pause(false) }, err
}

// Reconcile takes the raft configuration one step towards want. It first removes the members in
// rebuild. Then it adds missing members as learners, and promotes them when they have caught up.
// Then it removes members that are not wanted, itself last, after a transfer; those that do not answer
// go before a learner is promoted. done says that nothing is left to do. Only the leader does anything.
func (r *Replica) Reconcile(ctx context.Context, want, rebuild []backend.ServerID) (done bool, err error) {
	l := r.lead.Load()
	if l == nil || len(want) == 0 {
		return false, nil
	}
	r.membersMu.Lock()
	defer r.membersMu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	voters, learners := r.node.Members()
	members := append(slices.Clone(voters), learners...)
	has := func(list []backend.ServerID, id backend.ServerID) bool { return slices.Contains(list, id) }
	for _, id := range rebuild {
		if has(members, id) && id != r.opts.Self {
			return false, r.remove(ctx, l, id, voters, want)
		}
	}
	behind := false
	for _, id := range want {
		switch {
		case has(rebuild, id), has(voters, id):
		case has(learners, id):
			if r.hasApplied(ctx, l, id) {
				return false, r.promote(ctx, l, id, voters, want)
			}
			behind = true // it may be dead: the others do not wait for it
		default:
			return false, r.node.AddLearner(l.Ctx, id, raftnet.PeerAddress(id))
		}
	}
	if behind {
		return false, nil // the next call looks again
	}
	for _, id := range members {
		if !has(want, id) && id != r.opts.Self {
			return false, r.remove(ctx, l, id, voters, want)
		}
	}
	if !has(want, r.opts.Self) {
		return false, r.TransferLeadership(ctx, r.successor(voters, want))
	}
	return !slices.ContainsFunc(want, func(id backend.ServerID) bool { return !has(voters, id) }), nil
}

// successor returns another voter that is wanted, 0 for none.
func (r *Replica) successor(voters, want []backend.ServerID) backend.ServerID {
	for _, id := range voters {
		if id != r.opts.Self && slices.Contains(want, id) {
			return id
		}
	}
	return 0
}

// promote makes a voter of a learner that has caught up. Before, it removes voters that
// are not wanted and do not answer. They would count for the majority: if the new member were lost,
// too, the copyset would stand still for good with two of four, although two of three are enough.
func (r *Replica) promote(ctx context.Context, l *leadership, id backend.ServerID, voters, want []backend.ServerID) error {
	for _, gone := range voters {
		if gone == r.opts.Self || slices.Contains(want, gone) || r.hasApplied(ctx, l, gone) {
			continue
		}
		if err := r.remove(ctx, l, gone, voters, want); err != nil {
			return err
		}
	}
	return r.node.AddVoter(l.Ctx, id, raftnet.PeerAddress(id))
}

// hasApplied says whether a member's log has all that is applied here.
func (r *Replica) hasApplied(ctx context.Context, l *leadership, id backend.ServerID) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	index := r.applied.Load()
	term, err := r.termOf(index)
	return err == nil && r.node.HasEntry(ctx, l, id, index, term)
}

// remove removes a member if the remaining members that answer are a majority of want.
func (r *Replica) remove(ctx context.Context, l *leadership, id backend.ServerID, voters, want []backend.ServerID) error {
	if slices.Contains(voters, id) {
		healthy := 1 // this one
		for _, v := range voters {
			if v != r.opts.Self && v != id && r.hasApplied(ctx, l, v) {
				healthy++
			}
		}
		if need := len(want)/2 + 1; healthy < need {
			return fmt.Errorf("%w: without %v only %d of %v would be left and answer, expected %d", backend.ErrBusy, id, healthy, voters, need)
		}
	}
	return r.node.Remove(l.Ctx, id)
}
