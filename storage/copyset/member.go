package copyset

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

// memberTimeout bounds the probes before one change of the configuration.
const memberTimeout = 10 * time.Second

// membership changes the raft configuration and moves the leadership.
type membership struct {
	*core
	storage *raftStorage
	prop    *proposer
	// committedConf is the newest configuration that is applied, or the founding one: it is committed, and durable here.
	committedConf atomic.Pointer[raft.Configuration]
	// confIndex is the index of committedConf's entry, if that entry was applied here.
	confIndex atomic.Uint64
	// pipelines counts the followers that are in step with this leader.
	pipelines atomic.Int32
	// removal is the last removal of a member that this replica has begun as the leader.
	removal atomic.Pointer[removal]
	// mu is held during a change of the members.
	mu waits.Mutex
}

// loadCommittedConf sets committedConf from the newest raft snapshot, or else from the first entry, which is the same
// on all founders. Without a leader no entry is applied, but the MDS must still learn whose votes the copyset needs.
func (m *membership) loadCommittedConf() {
	var first raft.Log
	if meta := m.storage.snaps.newest(); meta != nil {
		conf := meta.Configuration.Clone()
		m.committedConf.Store(&conf)
	} else if m.storage.log.GetLog(1, &first) == nil && first.Type == raft.LogConfiguration {
		if conf, err := decodeConfiguration(first.Data); err == nil {
			m.committedConf.Store(&conf)
		}
	}
}

// transfer implements Replica.TransferLeadership.
func (m *membership) transfer(ctx context.Context, to backend.ServerID) error {
	if to == m.opts.Self && m.lead.Load() == nil {
		return m.claim(ctx)
	}
	if m.lead.Load() == nil {
		return m.notLeader()
	}
	voters := m.node.Voters()
	if to != 0 && !slices.Contains(voters, to) {
		return fmt.Errorf("%w: %v is not a voter of %v, which are %v", backend.ErrInvalid, to, m.opts.ID, voters)
	}
	if to == m.opts.Self {
		return nil
	}
	leader, err := m.node.Transfer(ctx, to)
	switch {
	case errors.Is(err, backend.ErrNotLeader):
		return m.notLeader()
	case err != nil:
		return fmt.Errorf("transfer the leadership of %v: %w", m.opts.ID, err)
	case to != 0 && leader != to:
		return fmt.Errorf("%v is led by %v now, not by %v", m.opts.ID, leader, to)
	}
	return nil
}

// claim asks the leader to transfer the leadership to this follower, and returns when it leads. It is for clients that
// reach this replica, but not the leader.
func (m *membership) claim(ctx context.Context) error {
	leader, term := m.node.Leader()
	if leader == 0 || leader == m.opts.Self {
		return m.notLeader()
	}
	if m.installing.Load() || !m.node.Votes() { // it cannot win, and the election would interrupt its catch-up
		return fmt.Errorf("%w: %v is catching up with %v", backend.ErrBusy, m.opts.Self, m.opts.ID)
	}
	ctx, cancel := context.WithTimeout(ctx, m.times.Transfer)
	defer cancel()
	m.slog.Info("asks for the leadership: a client cannot reach the leader", "leader", uint32(leader), "term", term)
	if err := m.net.Claim(leader); err != nil {
		return fmt.Errorf("%w: ask %v for the leadership of %v: %w", backend.ErrUnreachable, leader, m.opts.ID, err)
	}
	next, err := m.node.AwaitLeader(ctx, term)
	if err != nil || next != m.opts.Self {
		return m.notLeader()
	}
	return nil
}

// reconcile implements Replica.Reconcile.
func (m *membership) reconcile(ctx context.Context, want, rebuild []backend.ServerID) (done bool, err error) {
	l := m.lead.Load()
	if l == nil || len(want) == 0 {
		return false, nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	voters, learners := m.node.Members()
	members := append(slices.Clone(voters), learners...)
	has := func(list []backend.ServerID, id backend.ServerID) bool { return slices.Contains(list, id) }
	for _, id := range rebuild {
		if has(members, id) && id != m.opts.Self {
			return false, m.remove(ctx, l, id, voters, want)
		}
	}
	behind := false
	for _, id := range want {
		switch {
		case has(rebuild, id), has(voters, id):
		case has(learners, id):
			if m.hasApplied(ctx, l, id) && m.commitBarrier(ctx) == nil && m.hasApplied(ctx, l, id) {
				return false, m.promote(ctx, l, id, voters, want)
			}
			behind = true // this learner may be dead, so go on with the other wanted members
		default:
			return false, m.node.AddLearner(l.Ctx, id, raftnet.PeerAddress(id))
		}
	}
	if behind {
		return false, nil // the next call looks again
	}
	for _, id := range members {
		if !has(want, id) && id != m.opts.Self {
			return false, m.remove(ctx, l, id, voters, want)
		}
	}
	if !has(want, m.opts.Self) {
		m.node.Leave() // all the others are wanted
		return false, nil
	}
	return !slices.ContainsFunc(want, func(id backend.ServerID) bool { return !has(voters, id) }), nil
}

// promote makes a voter of a learner that has caught up. It first removes the voters that are not wanted and do not
// answer, because they would count towards the majority. If the new voter were then lost too, the copyset would be
// stuck with two of four voters, although two of three are enough.
func (m *membership) promote(ctx context.Context, l *leadership, id backend.ServerID, voters, want []backend.ServerID) error {
	for _, gone := range voters {
		if gone == m.opts.Self || slices.Contains(want, gone) || m.hasApplied(ctx, l, gone) {
			continue
		}
		if err := m.remove(ctx, l, gone, voters, want); err != nil {
			return err
		}
	}
	return m.node.AddVoter(l.Ctx, id, raftnet.PeerAddress(id))
}

// hasApplied says whether a member's log has all that is applied here.
func (m *membership) hasApplied(ctx context.Context, l *leadership, id backend.ServerID) bool {
	ctx, cancel := context.WithTimeout(ctx, m.times.Step/2)
	defer cancel()
	e, err := m.storage.entry(m.applied.Load())
	return err == nil && m.node.HasEntry(ctx, l, id, e.Index, e.Term)
}

// commitBarrier commits and applies an empty entry, so that hasApplied then proves that a member's disk works. Without
// a new entry, even a member with a hung disk has all that is applied, if the copyset is idle or needs that member for
// its quorum.
func (m *membership) commitBarrier(ctx context.Context) error {
	return waits.Answer(ctx, fmt.Errorf("%w: the voters do not commit an entry", backend.ErrBusy), m.prop.barrier)
}

// remove removes a member if the remaining members that can write are a majority of want.
func (m *membership) remove(ctx context.Context, l *leadership, id backend.ServerID, voters, want []backend.ServerID) error {
	if slices.Contains(voters, id) {
		if err := m.commitBarrier(ctx); err != nil {
			return err
		}
		healthy := 1 // this one
		for _, v := range voters {
			if v != m.opts.Self && v != id && m.hasApplied(ctx, l, v) {
				healthy++
			}
		}
		if need := len(want)/2 + 1; healthy < need {
			return fmt.Errorf("%w: without %v only %d of %v would be left and answer, expected %d", backend.ErrBusy, id, healthy, voters, need)
		}
	}
	return m.commitRemoval(l, id)
}
