package replicated

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

// term is the store.Store of one leadership.
type term struct {
	m      *Member
	number uint64
	queue  *store.Queue
	end    func() error // what Begin returned

	// life ends with the leadership.
	life   context.Context
	cancel context.CancelFunc

	// running counts the transactions, for which Close waits. mu ensures that none begins after Close has cancelled
	// life.
	mu      sync.Mutex
	running sync.WaitGroup
}

var (
	_ store.Store  = (*term)(nil)
	_ store.Leased = (*term)(nil)
)

func newTerm(m *Member, l *raftnode.Leadership) *term {
	t := &term{m: m, number: l.Term}
	t.life, t.cancel = context.WithCancel(l.Ctx)
	t.queue = store.NewQueue(t.commit)
	return t
}

// over returns the error for a transaction with an unknown outcome. ErrClosed makes the client repeat it with the next
// leader. why is only included as text.
func (t *term) over(why error) error {
	return fmt.Errorf("%w: this MDS does not lead any more: %v", backend.ErrClosed, why)
}

// enter begins a transaction.
func (t *term) enter() (leave func(), err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.life.Err() != nil {
		return nil, fmt.Errorf("%w: the term of this MDS is over", backend.ErrClosed)
	}
	t.running.Add(1)
	return t.running.Done, nil
}

// View implements store.Store. It waits while there is no lease. Only Confirm proves that it shows the newest state.
func (t *term) View(ctx context.Context, fn func(store.Txn) error) error {
	leave, err := t.enter()
	if err != nil {
		return err
	}
	defer leave()
	err = t.m.view(func(s *store.State) error { return s.View(ctx, fn) })
	if ctx.Err() != nil {
		return err
	}
	if over := t.awaitLease(ctx); over != nil {
		return over
	}
	return err
}

// Confirm implements store.Leased.
func (t *term) Confirm(ctx context.Context) error {
	defer t.m.leasing.Begin()()
	err := t.m.links.Confirm(ctx)
	// Check life last: the confirmation may belong to a later term, but then this one has ended.
	err = cmp.Or(err, t.life.Err())
	if err == nil || ctx.Err() != nil && t.life.Err() == nil {
		return err
	}
	return t.over(err)
}

// awaitLease returns nil if this member has a lease in this term.
func (t *term) awaitLease(ctx context.Context) error {
	if !time.Now().Before(t.m.links.LeaseUntil()) {
		both, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(t.life, cancel)()
		defer t.m.leasing.Begin()()
		if err := t.m.links.AwaitLease(both); err != nil {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			return t.over(err)
		}
	}
	// Check life last: the lease may belong to a later term, but then this one has ended.
	if t.life.Err() != nil {
		return t.over(t.life.Err())
	}
	return nil
}

// aloneLease is the lease of the only voter. No other MDS can lead unless it joins first.
const aloneLease = 10 * time.Second

// Lease implements store.Leased.
func (t *term) Lease() (number uint64, left time.Duration) {
	left = time.Until(t.m.links.LeaseUntil())
	if len(t.m.node.Voters()) == 1 {
		left = aloneLease
	}
	if t.life.Err() != nil {
		left = 0
	}
	return t.number, max(left, 0)
}

// Applied implements store.Leased.
func (t *term) Applied() (index uint64) {
	_ = t.m.view(func(s *store.State) error { index = s.Mark().Index; return nil })
	return index
}

// Update implements store.Store.
func (t *term) Update(ctx context.Context, fn func(store.Txn) error) error {
	leave, err := t.enter()
	if err != nil {
		return err
	}
	defer leave()
	return t.queue.Update(ctx, fn)
}

// commit runs a group of Updates and commits their changes through raft. One entry is in flight at a time, so that each
// group sees the changes of the previous one.
func (t *term) commit(group []*store.Pending) error {
	for len(group) > 0 {
		var changes store.Changes
		var n int
		err := t.m.view(func(s *store.State) (err error) {
			changes, n, err = s.Try(group)
			return err
		})
		switch {
		case err != nil:
			return err
		case changes == nil:
			err = t.awaitLease(t.life)
		default:
			err = t.propose(changes)
		}
		if err != nil {
			return err
		}
		group = group[n:]
	}
	return nil
}

func (t *term) propose(changes store.Changes) error {
	release, err := t.m.takeProposing(t.life)
	defer release()
	if err = cmp.Or(err, t.life.Err()); err != nil {
		return t.over(err)
	}
	outcome, err := t.m.node.Commit(changes)
	if err != nil {
		return t.over(err)
	}
	return outcome
}

// takeProposing waits until no entry is in flight, and keeps others from proposing until release is called. It is
// also the raftnode.Drain of a transfer.
func (m *Member) takeProposing(ctx context.Context) (release func(), err error) {
	if !m.proposing.Acquire(ctx) {
		return func() {}, ctx.Err()
	}
	return m.proposing.Unlock, nil
}

// Close implements store.Store.
func (t *term) Close() error {
	t.mu.Lock()
	t.cancel()
	t.mu.Unlock()
	t.running.Wait()
	return nil
}
