package volume

import (
	"context"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/internal/waits"
)

// rangeLocks locks ranges of bytes, and grants overlapping locks in the order of the calls. There is at most one lock
// for each request in flight, so a list is fast enough.
type rangeLocks struct {
	mu    sync.Mutex // guards queue
	queue []*rangeLock
}

type rangeLock struct {
	off, end int64
	released sync.WaitGroup
}

// enqueue queues a lock without waiting. The lock is held once all of earlier are released. The caller must call unlock
// in any case.
func (l *rangeLocks) enqueue(off, end int64) (lock *rangeLock, earlier []*rangeLock) {
	lock = &rangeLock{off: off, end: end}
	lock.released.Add(1)
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, other := range l.queue {
		if other.off < end && off < other.end {
			earlier = append(earlier, other)
		}
	}
	l.queue = append(l.queue, lock)
	return lock, earlier
}

func (l *rangeLocks) lock(off, end int64) *rangeLock {
	lock, earlier := l.enqueue(off, end)
	for _, other := range earlier {
		other.released.Wait()
	}
	return lock
}

func (l *rangeLocks) unlock(lock *rangeLock) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.queue = slices.DeleteFunc(l.queue, func(other *rangeLock) bool { return other == lock })
	lock.released.Done()
}

// lockWithin is lock, but stops waiting when ctx ends. The caller must call unlock even after an error.
func (l *rangeLocks) lockWithin(ctx context.Context, off, end int64) (unlock func(), _ error) {
	lock, earlier := l.enqueue(off, end)
	return func() { l.unlock(lock) }, waits.Call(ctx, nil, func() error {
		for _, other := range earlier {
			other.released.Wait()
		}
		return nil
	})
}
