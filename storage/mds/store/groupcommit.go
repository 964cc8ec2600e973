package store

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	bolt "go.etcd.io/bbolt"

	"github.com/opencurve/curve-nbd/internal/waits"
)

// maxGroup bounds the Updates in one commit, and so its memory and duration.
const maxGroup = 128

// Pending is an Update that waits for its commit.
type Pending struct {
	fn   func(Txn) error
	err  error         // valid once done is closed
	done chan struct{} // closed after the commit
}

// NewPending returns an Update that runs fn.
func NewPending(fn func(Txn) error) *Pending {
	return &Pending{fn: fn, done: make(chan struct{})}
}

// Queue puts the Updates that arrive during a commit into the next one. mu guards waiting.
type Queue struct {
	// commit runs a group in one transaction. An error that it returns applies to the whole group.
	commit func([]*Pending) error
	turn   chan struct{} // holds a token while some Update commits

	mu      sync.Mutex
	waiting []*Pending
}

// NewQueue returns a Queue that calls commit for one group at a time.
func NewQueue(commit func([]*Pending) error) *Queue {
	return &Queue{commit: commit, turn: make(chan struct{}, 1)}
}

// Update queues fn and waits for its commit. One of the waiting callers commits on behalf of all.
func (q *Queue) Update(ctx context.Context, fn func(Txn) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	u := NewPending(fn)
	q.mu.Lock()
	q.waiting = append(q.waiting, u)
	q.mu.Unlock()

	select {
	case <-u.done:
	case q.turn <- struct{}{}:
		if ctx.Err() != nil && q.withdraw(u) { // select chooses at random
			<-q.turn
			return ctx.Err()
		}
		q.commitUntil(u)
	case <-ctx.Done():
		if q.withdraw(u) {
			return ctx.Err()
		}
		<-u.done // it is being committed
	}
	return u.err
}

// commitUntil commits groups, oldest first, until u is done. It then releases q.turn.
func (q *Queue) commitUntil(u *Pending) {
	defer func() { <-q.turn }()
	for !waits.IsClosed(u.done) {
		q.mu.Lock()
		n := min(len(q.waiting), maxGroup)
		group := q.waiting[:n:n]
		q.waiting = q.waiting[n:]
		q.mu.Unlock()

		err := q.commit(group)
		for _, m := range group {
			if err != nil {
				m.err = err
			}
			close(m.done)
		}
	}
}

// withdraw takes u out of the queue, unless somebody commits it already.
func (q *Queue) withdraw(u *Pending) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	i := slices.Index(q.waiting, u)
	if i >= 0 {
		// A fresh slice: the group that is being committed shares the array.
		q.waiting = slices.Concat(q.waiting[:i], q.waiting[i+1:])
	}
	return i >= 0
}

// Update implements Store.
func (s *boltFile) Update(ctx context.Context, fn func(Txn) error) error {
	return s.queue.Update(ctx, fn)
}

// commit runs a group in one transaction.
func (s *boltFile) commit(group []*Pending) error {
	err := s.run(true, func(tx *bolt.Tx) error { return s.stage(tx, group) })
	if err == nil {
		s.unconfirmed.Store(nil)
	}
	if errors.Is(err, errNothingToCommit) {
		return nil
	}
	return err
}

// stage makes the changes of a group in tx, and hides them from Views.
func (s *boltFile) stage(tx *bolt.Tx, group []*Pending) error {
	b := tx.Bucket(bucketName)
	var replaced []keyValue
	for _, m := range group {
		old, err := s.runOne(b, m)
		if err != nil {
			return err
		}
		replaced = append(replaced, old...)
	}
	if len(replaced) == 0 {
		return errNothingToCommit
	}
	s.unconfirmed.Store(&unconfirmed{id: tx.ID(), before: earliest(replaced)})
	return nil
}

// runOne runs the function of one Update, and returns what its changes replaced. If the function
// fails, its changes are undone.
func (s *boltFile) runOne(b *bolt.Bucket, m *Pending) ([]keyValue, error) {
	t := &boltTxn{bucket: b, writable: true}
	m.err = m.fn(t)
	if m.err == nil {
		return t.old, nil
	}
	return nil, s.undo(t)
}

func (s *boltFile) undo(t *boltTxn) error {
	if err := t.undo(); err != nil {
		return fmt.Errorf("undo in metadata file %s: %w", s.path, diskError(err))
	}
	return nil
}

// errNothingToCommit rolls back a group that has changed nothing, which saves the disk flushes.
var errNothingToCommit = errors.New("nothing to commit")
