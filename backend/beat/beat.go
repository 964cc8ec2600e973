// Package beat makes the regular work of a process fall together. To wake an idle process costs far more
// than most of this work does, and tickers that were started at different times wake it once each.
//
// Periods should be multiples of one another.
package beat

import "time"

var origin = time.Now()

// Until returns the time to the next multiple of period on a monotonic clock that the whole process shares.
// It is above 0, and at most period.
func Until(period time.Duration) time.Duration {
	return period - (time.Since(origin)%period+period)%period // the clock of testing/synctest is before origin
}

// Next returns a channel that gets one value after Until(period).
func Next(period time.Duration) <-chan time.Time { return time.After(Until(period)) }
