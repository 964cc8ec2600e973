package schedule

import (
	"slices"
	"time"
)

// Retention keeps a number of snapshots or backups, so an extra turn, which a jump of the clock causes, would delete
// one of them a turn early. The schedule therefore notes each turn that comes early by the monotonic clock, or more
// than a day late. Every rule then keeps one more, for as long as that turn is within the rule's range.
//
// A starting gateway cannot distinguish a clock that is ahead from a long power cut, so both count as jumps.
const (
	// misdatedBy is the error from which a turn's time counts as wrong. It exceeds any time zone offset, and a night.
	misdatedBy = 24 * time.Hour
	// maxJumps bounds what is kept beyond the rules. It leaves room below the limit of snapshots.
	maxJumps = 8
)

// noteJump is called when a turn begins.
func (r *record) noteJump(now time.Time) {
	early := time.Until(r.reallyDue) > min(retryAfter, r.Every/2)
	if early || now.Sub(r.Next) > r.Every+misdatedBy {
		r.Jumps = slices.Concat(r.Jumps[max(0, len(r.Jumps)-maxJumps+1):], []int{0})
	}
}

// countTurn is called after a turn has succeeded.
func (r *record) countTurn() {
	var jumps []int
	for _, turns := range r.Jumps {
		if r.within(turns+1) != (Keep{}) {
			jumps = append(jumps, turns+1)
		}
	}
	r.Jumps = jumps
}

// within returns a Keep with 1 for each rule whose range may still include a turn that lies the given number of turns
// back, and 0 for the other rules.
func (r *record) within(turns int) Keep {
	covers := func(count int, period time.Duration) int {
		turnsInPeriod := int((period + r.Every - 1) / r.Every)
		if count > 0 && turns < (count+len(r.Jumps))*turnsInPeriod {
			return 1
		}
		return 0
	}
	return Keep{Last: covers(r.Keep.Last, r.Every), Daily: covers(r.Keep.Daily, day), Weekly: covers(r.Keep.Weekly, 7*day)}
}

// widened returns the rules for this turn.
func (r *record) widened() Keep {
	k := r.Keep
	for _, turns := range r.Jumps {
		more := r.within(turns)
		k.Last, k.Daily, k.Weekly = k.Last+more.Last, k.Daily+more.Daily, k.Weekly+more.Weekly
	}
	return k
}
