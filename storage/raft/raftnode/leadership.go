package raftnode

import (
	"context"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// Leadership is one term of this member as the leader:
//
//	raft elects it ── the links take the lease, Role.Elected ──► barrier applied: Role.Serve ──► Role.Deposed
//
// Every leadership ends with Deposed, also one that never served.
type Leadership struct {
	Term uint64
	// Ctx ends as soon as raft steps down.
	Ctx    context.Context
	cancel context.CancelFunc
	// serves is set once the barrier is applied.
	serves atomic.Bool
	// broken says that this leadership must not take a lease again.
	broken atomic.Bool
	// unlinked says that the links have been told of its end. leadershipState.leaseMu guards it.
	unlinked bool
	// report is the last Report in this term. judge.mu guards it.
	report Report
}

// Role is what a member does as the leader. The Node calls its methods on one goroutine, in order.
type Role interface {
	// Elected begins a barrier, and calls applied when all entries before it are applied here. After an error,
	// the Node steps down.
	Elected(l *Leadership, applied func(error))
	// Serve is called after the barrier.
	Serve(l *Leadership)
	Deposed(l *Leadership)
	// LeaderChanged is called when the leader, the term or the configuration may have changed.
	LeaderChanged()
}

// notifyDepth is more changes of leadership than there can be while a Role handles one.
const notifyDepth = 64

type leadershipState struct {
	// notify is raft's NotifyCh, which skips no change.
	notify chan bool
	// ready has leaderships whose barrier was applied.
	ready chan *Leadership
	// current is nil on a follower. Only runLeadership sets it.
	current atomic.Pointer[Leadership]
	// leaseMu orders the links' Lead, Release and Follow.
	leaseMu waits.Mutex
	// transfer is held during a transfer.
	transfer waits.Mutex
}

func (s *leadershipState) init() {
	s.notify = make(chan bool, notifyDepth)
	s.ready = make(chan *Leadership, notifyDepth)
}

// observe ends the leadership at the moment when raft does. NotifyCh reports that only after raft has stored
// the new term, and the disk may hang.
//
// When raft loses its leader, observe also passes the configuration on. A follower otherwise does that when it applies
// the entry, which takes a leader, but the election counts the voters of the newest entry in the log.
func (n *Node) observe(o *raft.Observation) bool {
	if leader, ok := o.Data.(raft.LeaderObservation); ok && leader.LeaderID == "" {
		n.spawn(n.configure)
	}
	if state, ok := o.Data.(raft.RaftState); ok && state != raft.Leader {
		if l := n.leadership.current.Load(); l != nil {
			l.cancel()
		}
	}
	return n.leader.Observe(o)
}

func (n *Node) runLeadership() {
	s := &n.leadership
	defer n.deposed()
	for {
		changed := n.leader.Changed.Wait()
		n.opts.Role.LeaderChanged()
		var ended <-chan struct{}
		if l := s.current.Load(); l != nil {
			ended = l.Ctx.Done()
		}
		select {
		case leads := <-s.notify:
			n.deposed()
			if leads {
				n.elected()
			}
		case l := <-s.ready:
			if l.Ctx.Err() == nil {
				l.serves.Store(true)
				n.opts.Role.Serve(l)
				n.leader.Changed.Wake()
			}
		case <-ended:
			n.deposed()
		case <-changed:
		case <-n.life.Done():
			return
		}
	}
}

func (n *Node) elected() {
	l := &Leadership{Term: n.leader.Elected()}
	l.Ctx, l.cancel = context.WithCancel(n.life)
	context.AfterFunc(l.Ctx, func() { n.unlink(l) })
	n.leadership.current.Store(l)
	n.configure()
	n.takeLease(l)
	n.spawn(func() { n.reviewWhile(l, func() bool { return !l.serves.Load() }) })
	n.opts.Role.Elected(l, func(err error) {
		if err != nil {
			n.stepDown(l)
			return
		}
		select {
		case n.leadership.ready <- l:
		case <-l.Ctx.Done():
		}
	})
}

// takeLease lets the links get a lease, unless the leadership is over or broken.
func (n *Node) takeLease(l *Leadership) {
	n.whileLeading(l, func() {
		if !l.broken.Load() {
			n.opts.Links.Lead(l.Term)
		}
	})
}

// whileLeading changes the lease, unless the leadership is over: the links may be in a later one.
func (n *Node) whileLeading(l *Leadership, change func()) {
	n.leadership.leaseMu.Lock()
	defer n.leadership.leaseMu.Unlock()
	if l.Ctx.Err() == nil {
		change()
	}
}

// unlink tells the links, once, that a leadership is over. It does not wait for the Role, which may be waiting for
// a hung disk: as long as the links lead, they renew the followers' promises, and these hold back all votes.
func (n *Node) unlink(l *Leadership) {
	n.leadership.leaseMu.Lock()
	defer n.leadership.leaseMu.Unlock()
	if !l.unlinked {
		l.unlinked = true
		n.opts.Links.Follow()
	}
}

// deposed ends the leadership, if there is one.
func (n *Node) deposed() {
	l := n.leadership.current.Swap(nil)
	if l == nil {
		return
	}
	l.cancel()
	n.unlink(l)
	n.opts.Role.Deposed(l)
}

// Leading says whether this member is elected. It may not serve yet.
func (n *Node) Leading() bool { return n.leadership.current.Load() != nil }

// Leader returns the leader that this member knows, 0 for none, and the term.
func (n *Node) Leader() (backend.ServerID, uint64) { return n.leader.known() }

// AwaitLeader waits until the leader of a later term is known.
func (n *Node) AwaitLeader(ctx context.Context, after uint64) (backend.ServerID, error) {
	for {
		changed := n.leader.Changed.Wait()
		if leader, term := n.Leader(); leader != 0 && term > after {
			return leader, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
}
