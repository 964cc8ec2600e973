package schedule

import (
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const day = 24 * time.Hour

// Keep has the rules of retention. An item stays if any rule keeps it. Days and weeks are in UTC, and count only if
// they have an item, so a schedule that was stopped for a month loses nothing.
type Keep struct {
	// Last keeps the newest ones.
	Last int `json:"last,omitempty"`
	// Daily and Weekly keep the newest one of so many days and weeks.
	Daily  int `json:"daily,omitempty"`
	Weekly int `json:"weekly,omitempty"`
}

func (k Keep) check(limit int) error {
	if sum := k.Last + k.Daily + k.Weekly; min(k.Last, k.Daily, k.Weekly) < 0 || sum < 1 || max(sum, k.Last, k.Daily, k.Weekly) > limit {
		return fmt.Errorf("%w: say what to keep with --keep-last, --keep-daily or --keep-weekly: 1 to %d in all", backend.ErrInvalid, limit)
	}
	return nil
}

// Expired returns the items that k does not keep. items are oldest first.
func Expired[T any](k Keep, items []T, timeOf func(T) time.Time) (expired []T) {
	days, weeks := periods{length: day, left: k.Daily}, periods{length: 7 * day, left: k.Weekly}
	for i, item := range slices.Backward(items) {
		if i+1 < len(items) && timeOf(item).Sub(timeOf(items[i+1])) > time.Hour {
			days.allowForJump()
			weeks.allowForJump()
		}
		daily, weekly := days.take(timeOf(item)), weeks.take(timeOf(item))
		if i < len(items)-k.Last && !daily && !weekly {
			expired = append(expired, item)
		}
	}
	return expired
}

type periods struct {
	length time.Duration
	left   int
	last   time.Time
}

// allowForJump is called where the time of the items goes back, because a clock was wrong. The wrong period, and the
// right one that it has cut in two, must not displace older ones.
func (p *periods) allowForJump() {
	if p.left > 0 {
		p.left += 2
	}
}

// take says whether t is the first in another period. Truncate counts from a Monday, 00:00 UTC.
func (p *periods) take(t time.Time) bool {
	begin := t.Truncate(p.length)
	if p.left == 0 || begin.Equal(p.last) {
		return false
	}
	p.left, p.last = p.left-1, begin
	return true
}
