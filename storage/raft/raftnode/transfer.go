package raftnode

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

// probeRetry is the time between two probes of a follower that is behind.
const probeRetry = 2 * time.Millisecond

// Drain stops the proposals of a leader, and waits until none is in flight or ctx ends. resume is called in
// either case.
type Drain func(ctx context.Context) (resume func(), err error)

// Transfer hands the leadership to the given voter, or to any voter with the whole log if to is 0. It returns the new
// leader. If it fails, this member goes on leading.
func (n *Node) Transfer(ctx context.Context, to backend.ServerID) (backend.ServerID, error) {
	l := n.leadership.current.Load()
	if l == nil {
		return 0, backend.ErrNotLeader
	}
	return n.transferTerm(ctx, l, to)
}

func (n *Node) transferTerm(ctx context.Context, l *Leadership, to backend.ServerID) (backend.ServerID, error) {
	if !n.leadership.transfer.Acquire(ctx) {
		return 0, fmt.Errorf("%w: another transfer is under way: %w", backend.ErrBusy, ctx.Err())
	}
	defer n.leadership.transfer.Unlock()
	targets := []backend.ServerID{to}
	if to == 0 {
		targets = n.otherVoters()
	}
	if err := n.transfer(ctx, l, targets); err != nil && l.Ctx.Err() == nil {
		return 0, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(n.life, cancel)()
	leader, err := n.AwaitLeader(ctx, l.Term)
	if err != nil {
		return 0, fmt.Errorf("the new leader is not known yet: %w", err)
	}
	return leader, nil
}

// transfer chooses a target that has the whole log. Another one would campaign and be refused, and the group
// would have no leader for an election timeout.
func (n *Node) transfer(ctx context.Context, l *Leadership, targets []backend.ServerID) error {
	if l.Ctx.Err() != nil {
		return backend.ErrNotLeader
	}
	if len(targets) == 1 { // clients must not wait for a follower that hangs, or is far behind
		last := n.LastIndex()
		keepingUp, cancel := l.within(ctx, n.opts.Times.Step)
		defer cancel()
		if !retry(keepingUp, func() bool { return n.HasEntry(keepingUp, l, targets[0], last, l.Term) }) {
			return fmt.Errorf("%w: the follower does not answer, or is far behind", backend.ErrUnreachable)
		}
	}
	ctx, cancel := l.within(ctx, n.opts.Times.Step)
	defer cancel()
	if l.serves.Load() && !l.broken.Load() { // otherwise nothing that is in flight can finish
		resume, err := n.opts.Drain(ctx)
		defer resume()
		if err != nil {
			return fmt.Errorf("%w: changes are still in flight", backend.ErrBusy)
		}
	}
	target, err := n.awaitUpToDate(ctx, l, targets)
	if err != nil {
		return err
	}
	if err = n.handOver(ctx, l, target); err != nil {
		n.takeLease(l)
	}
	return err
}

// handOver releases the lease, makes a follower campaign, and waits until it has deposed this member.
func (n *Node) handOver(ctx context.Context, l *Leadership, to backend.ServerID) error {
	n.opts.Links.Release(ctx)
	if err := Campaign(n.opts.Links, n.opts.Self, to); err != nil {
		return err
	}
	if waits.Sleep(l.Ctx, n.opts.Times.Heartbeat) {
		return fmt.Errorf("%w: the follower has not taken over within %v", backend.ErrUnreachable, n.opts.Times.Heartbeat)
	}
	return nil
}

// force makes a follower campaign although it may lack entries, and waits for a new leader. From now on, this member
// has no lease and sends no heartbeats in its term.
func (n *Node) force(ctx context.Context, l *Leadership, to backend.ServerID) error {
	l.broken.Store(true)
	n.whileLeading(l, func() {
		n.opts.Links.Release(l.Ctx) // this ends the followers' promises, so that they can vote
		n.opts.Links.Follow()
	})
	err := Campaign(n.opts.Links, n.opts.Self, to)
	if err == nil {
		_, err = n.AwaitLeader(ctx, l.Term)
	}
	return err
}

// Campaign makes a follower start an election at once. The leader self must have released its lease. Campaign
// needs neither raft nor the disk of the leader, so it works while they hang.
func Campaign(links raft.Transport, self, follower backend.ServerID) error {
	req := &raft.TimeoutNowRequest{RPCHeader: header(links, self)}
	return links.TimeoutNow(raftnet.PeerID(follower), raftnet.PeerAddress(follower), req, &raft.TimeoutNowResponse{})
}

// awaitUpToDate waits until one of the targets has the whole log, and returns it. A leader's last entry is of
// its own term.
func (n *Node) awaitUpToDate(ctx context.Context, l *Leadership, targets []backend.ServerID) (backend.ServerID, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	found := make(chan backend.ServerID, len(targets))
	for _, id := range targets {
		n.spawn(func() {
			if retry(ctx, func() bool {
				last := n.LastIndex()
				return n.HasEntry(ctx, l, id, last, l.Term) && n.LastIndex() == last
			}) {
				found <- id
			}
		})
	}
	select {
	case id := <-found:
		return id, nil
	case <-ctx.Done():
		return 0, fmt.Errorf("%w: no other voter answers and has the whole log", backend.ErrUnreachable)
	}
}

// HasEntry says whether a member follows this leadership, and has an entry in its log. It sends an empty
// AppendEntries after that entry, behind all that was sent before.
func (n *Node) HasEntry(ctx context.Context, l *Leadership, member backend.ServerID, index, term uint64) bool {
	req := &raft.AppendEntriesRequest{RPCHeader: header(n.opts.Links, n.opts.Self), Term: l.Term, PrevLogEntry: index, PrevLogTerm: term}
	answer := make(chan bool, 1)
	n.spawn(func() {
		var resp raft.AppendEntriesResponse
		err := n.opts.Links.AppendEntries(raftnet.PeerID(member), raftnet.PeerAddress(member), req, &resp)
		answer <- err == nil && resp.Success && resp.Term == l.Term
	})
	select {
	case ok := <-answer:
		return ok
	case <-ctx.Done():
	case <-l.Ctx.Done():
	}
	return false
}

func (n *Node) otherVoters() []backend.ServerID {
	return slices.DeleteFunc(n.Voters(), func(id backend.ServerID) bool { return id == n.opts.Self })
}

func header(links raft.Transport, self backend.ServerID) raft.RPCHeader {
	id := raftnet.PeerID(self)
	return raft.RPCHeader{
		ProtocolVersion: raft.ProtocolVersionMax,
		ID:              []byte(id), Addr: links.EncodePeer(id, raftnet.PeerAddress(self)),
	}
}

// within returns a context that ends with ctx, with the leadership, or after the timeout.
func (l *Leadership) within(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	stop := context.AfterFunc(l.Ctx, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// retry calls probe until it returns true, or ctx ends.
func retry(ctx context.Context, probe func() bool) bool {
	for !probe() {
		if !waits.Sleep(ctx, probeRetry) {
			return false
		}
	}
	return true
}
