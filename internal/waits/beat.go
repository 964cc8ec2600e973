package waits

// This file aligns the periodic work of a process. Waking an idle process costs far more than most of this work does,
// and tickers that were started at different times each wake it separately.
//
// Periods should be multiples of one another.

import "time"

var origin = time.Now()

// UntilBeat returns the time to the next multiple of period on a monotonic clock that the whole process shares.
// It is above 0, and at most period.
func UntilBeat(period time.Duration) time.Duration {
	return period - (time.Since(origin)%period+period)%period // the clock of testing/synctest is before origin
}

// NextBeat returns a channel that gets one value after UntilBeat(period).
func NextBeat(period time.Duration) <-chan time.Time { return time.After(UntilBeat(period)) }
