package volume

import (
	"context"
	"math"
	"sync/atomic"

	"golang.org/x/sync/semaphore"
)

// Limits bounds the number of requests in flight and their bytes of memory, here and in every
// parent. It serves waiting requests in order of arrival, so that small ones do not starve a large
// one.
type Limits struct {
	parent      *Limits
	requests    *semaphore.Weighted
	bytes       *semaphore.Weighted
	maxRequests int64
	maxBytes    int64
	// copies is how many times each byte of a request is in memory.
	copies    int64
	usedCount atomic.Int64
	usedBytes atomic.Int64
}

// NewLimits allows maxRequests requests and maxBytes bytes at a time, and no more than parent
// allows. parent may be nil.
func NewLimits(parent *Limits, maxRequests, maxBytes int64) *Limits {
	return &Limits{
		parent:      parent,
		requests:    semaphore.NewWeighted(maxRequests),
		bytes:       semaphore.NewWeighted(maxBytes),
		maxRequests: maxRequests,
		maxBytes:    maxBytes,
		copies:      1,
	}
}

// charge returns how many bytes a request of n bytes takes. One that is larger than the limit takes
// all of it, and so runs alone.
func (l *Limits) charge(n int64) int64 { return min(n, l.maxBytes) }

// Acquire acquires a permit for one request of n bytes, here and in every parent, and waits for it.
// Every success needs one Release with the same n.
func (l *Limits) Acquire(ctx context.Context, n int64) error {
	if l == nil {
		return nil
	}
	n *= l.copies
	if err := l.requests.Acquire(ctx, 1); err != nil {
		return err
	}
	if err := l.bytes.Acquire(ctx, l.charge(n)); err != nil {
		l.requests.Release(1)
		return err
	}
	if err := l.parent.Acquire(ctx, n); err != nil {
		l.bytes.Release(l.charge(n))
		l.requests.Release(1)
		return err
	}
	l.usedCount.Add(1)
	l.usedBytes.Add(n)
	return nil
}

// TryAcquire is Acquire, but returns false instead of waiting.
func (l *Limits) TryAcquire(n int64) bool {
	if l == nil {
		return true
	}
	n *= l.copies
	if !l.requests.TryAcquire(1) {
		return false
	}
	if !l.bytes.TryAcquire(l.charge(n)) {
		l.requests.Release(1)
		return false
	}
	if !l.parent.TryAcquire(n) {
		l.bytes.Release(l.charge(n))
		l.requests.Release(1)
		return false
	}
	l.usedCount.Add(1)
	l.usedBytes.Add(n)
	return true
}

// Release releases the permit for a request of n bytes.
func (l *Limits) Release(n int64) {
	if l == nil {
		return
	}
	n *= l.copies
	l.usedCount.Add(-1)
	l.usedBytes.Add(-n)
	l.parent.Release(n)
	l.bytes.Release(l.charge(n))
	l.requests.Release(1)
}

// Free returns how many more requests and bytes the limits allow, here and in every parent.
func (l *Limits) Free() (requests, bytes int64) {
	if l == nil {
		return math.MaxInt64, math.MaxInt64
	}
	requests, bytes = l.parent.Free()
	return min(max(0, l.maxRequests-l.usedCount.Load()), requests), min(max(0, l.maxBytes-l.usedBytes.Load()), bytes) / l.copies
}

// InFlight returns the number of requests in flight, and their bytes.
func (l *Limits) InFlight() (requests, bytes int64) {
	return l.usedCount.Load(), l.usedBytes.Load()
}
