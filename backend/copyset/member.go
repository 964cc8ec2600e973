package copyset

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/copyset/raftgroup"
	"github.com/opencurve/curve-nbd/backend/copyset/raftnet"
)

const (
	// drainTimeout is how long a transfer waits for the changes in flight before it begins.
	drainTimeout = time.Second
	// probeRetry is the time between two probes of a follower that is behind.
	probeRetry = 2 * time.Millisecond
	// memberTimeout bounds one change of the configuration, and its probes.
	memberTimeout = 10 * time.Second
	probeTimeout  = 500 * time.Millisecond
)

func (r *Replica) rpcHeader() raft.RPCHeader {
	self := raftnet.PeerID(r.opts.Self)
	return raft.RPCHeader{
		ProtocolVersion: raft.ProtocolVersionMax,
		ID:              []byte(self), Addr: r.net.EncodePeer(self, raftnet.PeerAddress(r.opts.Self)),
	}
}

// probe says whether the log of a member has the entry at index. It sends an empty AppendEntries
// after that entry, behind all that was sent before. Only the leader may call it.
func (r *Replica) probe(ctx context.Context, l *leadership, server backend.ServerID, index, term uint64) bool {
	header := r.rpcHeader()
	req := &raft.AppendEntriesRequest{RPCHeader: header, Term: l.term, PrevLogEntry: index, PrevLogTerm: term}
	answer := make(chan bool, 1)
	r.spawn(func() {
		var resp raft.AppendEntriesResponse
		err := r.net.AppendEntries(raftnet.PeerID(server), raftnet.PeerAddress(server), req, &resp)
		answer <- err == nil && resp.Success && resp.Term == l.term
	})
	select {
	case ok := <-answer:
		return ok
	case <-ctx.Done():
		return false
	}
}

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
	r.leader.transfer.Lock()
	defer r.leader.transfer.Unlock()
	l := r.lead.Load()
	if l == nil {
		return r.notLeader()
	}
	voters, _ := membersOf(r.raft.Load().GetConfiguration().Configuration())
	if to != 0 && !slices.Contains(voters, to) {
		return fmt.Errorf("%w: %v is not a voter of %v, which are %v", backend.ErrInvalid, to, r.opts.ID, voters)
	}
	if to == r.opts.Self {
		return nil
	}
	targets := []backend.ServerID{to}
	if to == 0 {
		targets = slices.DeleteFunc(voters, func(id backend.ServerID) bool { return id == r.opts.Self })
	}
	// In any case: the next leadership must not begin paused.
	defer r.prop.pause(false)
	if err := r.transferTo(ctx, l, targets); err != nil {
		if r.lead.Load() == l {
			r.net.Lead(l.term)
			r.reads.recheck()
		}
		return fmt.Errorf("transfer the leadership of %v: %w", r.opts.ID, err)
	}
	leader, ok := r.awaitLeader(ctx, l.term)
	if !ok {
		return fmt.Errorf("%v: the new leader is not known yet: %w", r.opts.ID, ctx.Err())
	}
	if to != 0 && leader != to {
		return fmt.Errorf("%v is led by %v now, not by %v", r.opts.ID, leader, to)
	}
	return nil
}

// transferTo transfers the leadership, and leaves the proposer paused. It chooses a target that has
// the whole log. Another one would campaign and be refused, and the group would have no leader
// for an election timeout.
func (r *Replica) transferTo(ctx context.Context, l *leadership, targets []backend.ServerID) error {
	if len(targets) == 1 { // clients shall not wait for one that hangs, or is far behind
		if err := r.awaitKeepingUp(ctx, l, targets[0]); err != nil {
			return r.lostOr(l, err)
		}
	}
	r.prop.pause(true)
	ctx, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	defer context.AfterFunc(l.ctx, cancel)()
	select {
	case <-r.prop.drained():
	case <-ctx.Done():
		return r.lostOr(l, fmt.Errorf("%w: changes are still in flight", backend.ErrBusy))
	}
	target, err := r.awaitUpToDate(ctx, l, targets)
	if err != nil {
		return r.lostOr(l, err)
	}
	r.net.Release(ctx)
	req := &raft.TimeoutNowRequest{RPCHeader: r.rpcHeader()}
	if err := r.net.TimeoutNow(raftnet.PeerID(target), raftnet.PeerAddress(target), req, &raft.TimeoutNowResponse{}); err != nil {
		return r.lostOr(l, fmt.Errorf("%v: %w", target, err))
	}
	patience := time.NewTimer(r.opts.Heartbeat)
	defer patience.Stop()
	select {
	case <-l.ctx.Done():
		return nil
	case <-patience.C:
		return fmt.Errorf("%w: %v has not taken over within %v", backend.ErrUnreachable, target, r.opts.Heartbeat)
	}
}

// lostOr returns err, or nil if the leadership is lost: that was the aim.
func (r *Replica) lostOr(l *leadership, err error) error {
	if l.ctx.Err() != nil {
		return nil
	}
	return err
}

// awaitKeepingUp waits until a follower has what the log has now, while changes go on.
func (r *Replica) awaitKeepingUp(ctx context.Context, l *leadership, id backend.ServerID) error {
	ctx, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	defer context.AfterFunc(l.ctx, cancel)()
	last := r.raft.Load().LastIndex()
	term, err := r.termOf(last)
	for err == nil && !r.probe(ctx, l, id, last, term) {
		if ctx.Err() != nil {
			return fmt.Errorf("%w: %v does not answer, or is far behind", backend.ErrUnreachable, id)
		}
		err = r.sleep(probeRetry)
	}
	return err
}

// awaitUpToDate waits until one of the targets has the whole log, and returns it.
func (r *Replica) awaitUpToDate(ctx context.Context, l *leadership, targets []backend.ServerID) (backend.ServerID, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	found := make(chan backend.ServerID, len(targets))
	for _, id := range targets {
		r.spawn(func() {
			for ctx.Err() == nil {
				last := r.raft.Load().LastIndex()
				term, err := r.termOf(last)
				if err == nil && r.probe(ctx, l, id, last, term) && r.raft.Load().LastIndex() == last {
					found <- id
					return
				}
				pause := time.NewTimer(probeRetry)
				select {
				case <-pause.C:
				case <-ctx.Done():
				}
				pause.Stop()
			}
		})
	}
	select {
	case id := <-found:
		return id, nil
	case <-ctx.Done():
		return 0, fmt.Errorf("%w: none of %v has the whole log", backend.ErrUnreachable, targets)
	}
}

// resign gives the leadership away at once, because the replica cannot serve.
func (r *Replica) resign() {
	rf := r.raft.Load()
	if rf == nil || rf.State() != raft.Leader {
		return
	}
	ctx, cancel := context.WithTimeout(r.ctx, probeTimeout)
	defer cancel()
	r.net.Release(ctx)
	rf.LeadershipTransfer() // if this fails, the next election may succeed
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
	r.leader.members.Lock()
	defer r.leader.members.Unlock()
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	voters, learners := membersOf(r.raft.Load().GetConfiguration().Configuration())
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
			return false, r.changeMember(l, func(rf *raft.Raft) raft.IndexFuture {
				return rf.AddNonvoter(raftnet.PeerID(id), raftnet.PeerAddress(id), 0, memberTimeout)
			})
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

// changeMember makes one change of the configuration, and gives it to the net before the next
// one: only majorities of neighbouring configurations are sure to intersect.
func (r *Replica) changeMember(l *leadership, change func(*raft.Raft) raft.IndexFuture) error {
	result := make(chan error, 1)
	if !r.spawn(func() { result <- raftgroup.Await(r.ctx, change(r.raft.Load())) }) {
		return errClosing
	}
	defer r.configureNet()
	select {
	case err := <-result:
		return err
	case <-l.ctx.Done():
		return r.notLeader()
	}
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
	return r.changeMember(l, func(rf *raft.Raft) raft.IndexFuture {
		return rf.AddVoter(raftnet.PeerID(id), raftnet.PeerAddress(id), 0, memberTimeout)
	})
}

// hasApplied says whether a member's log has all that is applied here.
func (r *Replica) hasApplied(ctx context.Context, l *leadership, id backend.ServerID) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	index := r.applied.Load()
	term, err := r.termOf(index)
	return err == nil && r.probe(ctx, l, id, index, term)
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
	return r.changeMember(l, func(rf *raft.Raft) raft.IndexFuture {
		return rf.RemoveServer(raftnet.PeerID(id), 0, memberTimeout)
	})
}
