package schedule

import (
	"slices"
	"time"
)

// Retention counts what turns have made, so each extra turn would delete something one turn early. A jump of the
// clock causes such a turn. The schedule notes it, and every rule keeps one more for as long as that turn is within the
// rule's range. A gateway that starts cannot tell a clock that is ahead from a long time without power, so it takes a
// very late turn for a jump too.
const (
	// misdatedBy is more than a time zone or a night.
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

// within has 1 for each rule whose range may still have a turn that so many turns have followed.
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
