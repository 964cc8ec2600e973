package raftlog

import (
	"testing"
	"time"
)

// A test cannot step the wall clock. So it checks that stalls are timed from a reading of the monotonic one.
func TestStallsAreTimedByTheMonotonicClock(t *testing.T) {
	l := &Log{opened: time.Now()}
	l.busy(true)
	l.opened = l.opened.Add(-time.Hour) // an hour passes on the monotonic clock alone
	if stalled, idle := l.Stalled(), l.Idle(); stalled < time.Hour || idle < time.Hour || idle > 2*time.Hour {
		t.Errorf("stalled for %v and idle for %v, want an hour", stalled, idle)
	}
}
