package timing

import "time"

// Awake detects that an observer has not been running. After its process or machine was paused or starved, every peer
// looks silent and every disk slow. If it blamed them, servers that resume one after the other would depose each other
// in turn. So an observer ticks regularly, and counts a wait only as far as its ticks show that it was running.
//
// The zero value is ready for use by one goroutine.
type Awake struct{ resumed, last time.Time }

// Tick notes that the observer runs, and returns the time since the last tick, but at most gap. A longer interval is a
// pause. The first tick counts as the end of a pause.
func (a *Awake) Tick(now time.Time, gap time.Duration) time.Duration {
	step := now.Sub(a.last)
	a.last = now
	if step > gap {
		a.resumed = now
	}
	return min(step, gap)
}

// Last returns the time of the latest tick.
func (a *Awake) Last() time.Time { return a.last }

// Observed returns the part of a wait, which lasts until the latest tick, that has come after the last pause.
func (a *Awake) Observed(wait time.Duration) time.Duration {
	return min(wait, a.last.Sub(a.resumed))
}

// Hung returns for how long an operation hangs, or 0 if it has not been observed for longer than limit.
func (a *Awake) Hung(running, limit time.Duration) time.Duration {
	if observed := a.Observed(running); observed > limit {
		return observed
	}
	return 0
}
