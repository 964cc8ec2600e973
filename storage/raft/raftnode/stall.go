package raftnode

// This file detects a disk that hangs. Raft alone never notices one, because heartbeats need no disk. Chunkservers and
// the MDS share this rule, and both transfer their leaderships when a disk hangs.

import (
	"sync"
	"sync/atomic"
	"time"
)

// StallGap is the longest time between two checks of the timers in a process that is not paused. Callers check much
// more often.
const StallGap = 500 * time.Millisecond

// StallTimer measures one disk operation at a time on the monotonic clock. It is safe for concurrent use.
type StallTimer struct{ began atomic.Pointer[time.Time] }

// Begin notes that an operation has begun.
func (t *StallTimer) Begin() {
	now := time.Now()
	t.began.Store(&now)
}

// End notes that the operation has returned, and says how long it took.
func (t *StallTimer) End() time.Duration { return since(t.began.Swap(nil)) }

// Running returns how long the present operation has been running, or 0 if there is none.
func (t *StallTimer) Running() time.Duration { return since(t.began.Load()) }

// StallTimers measures disk operations that overlap. It is safe for concurrent use.
type StallTimers struct{ running sync.Map }

// Begin notes that an operation has begun. Call end when it has returned.
func (t *StallTimers) Begin() (end func()) {
	now := time.Now()
	t.running.Store(&now, nil)
	return func() { t.running.Delete(&now) }
}

// Running returns how long the oldest operation has been running, or 0 if there is none.
func (t *StallTimers) Running() (longest time.Duration) {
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
