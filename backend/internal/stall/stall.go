// Package stall detects a disk that hangs. Raft alone never notices one, because heartbeats need no disk.
// Chunkservers and the MDS share this rule, and both give up their leaderships when it fires.
package stall

import (
	"sync"
	"sync/atomic"
	"time"
)

// Gap is the longest time between two looks at the timers in a process that runs. Callers look well within it.
const Gap = 500 * time.Millisecond

// Timer measures one disk operation at a time on the monotonic clock. It is safe for concurrent use.
type Timer struct{ began atomic.Pointer[time.Time] }

// Begin notes that an operation has begun.
func (t *Timer) Begin() {
	now := time.Now()
	t.began.Store(&now)
}

// End notes that the operation has returned, and says how long it took.
func (t *Timer) End() time.Duration { return since(t.began.Swap(nil)) }

// Running returns how long the present operation has been running, or 0 if there is none.
func (t *Timer) Running() time.Duration { return since(t.began.Load()) }

// Timers measures disk operations that overlap. It is safe for concurrent use.
type Timers struct{ running sync.Map }

// Begin notes that an operation has begun. Call end when it has returned.
func (t *Timers) Begin() (end func()) {
	now := time.Now()
	t.running.Store(&now, nil)
	return func() { t.running.Delete(&now) }
}

// Running returns how long the oldest operation has been running, or 0 if there is none.
func (t *Timers) Running() (longest time.Duration) {
	for began := range t.running.Range {
		longest = max(longest, since(began.(*time.Time)))
	}
	return longest
}

func since(began *time.Time) time.Duration {
	if began == nil {
		return 0
	}
	return time.Since(*began)
}
