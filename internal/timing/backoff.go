package timing

import (
	"cmp"
	"time"
)

// Backoff is a wait that grows with each failure in a row, from First up to Last. It has no state, so pure state
// machines can use it, and the caller counts the failures.
type Backoff struct {
	First, Last time.Duration
	// Factor is 2 unless it is set.
	Factor int
}

// At returns the wait after n earlier ones.
func (b Backoff) At(n int) time.Duration {
	wait := b.After(0)
	for ; n > 0 && wait < b.Last; n-- {
		wait = b.After(wait)
	}
	return wait
}

// After returns the wait that follows another one, and First for 0.
func (b Backoff) After(last time.Duration) time.Duration {
	return min(max(last*time.Duration(cmp.Or(b.Factor, 2)), b.First), b.Last)
}
