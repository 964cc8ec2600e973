package topology

import (
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

func TestTheMedianOfTheClocksThatAreSetCounts(t *testing.T) {
	now := time.Now().Round(0)
	unset, early, late := backend.MDSInfo{Now: time.Unix(600, 0)}, backend.MDSInfo{Now: now.Add(-time.Hour)}, backend.MDSInfo{Now: now.AddDate(9, 0, 0)}
	for _, c := range []struct {
		members []backend.MDSInfo
		want    time.Duration
	}{
		{[]backend.MDSInfo{{}, unset}, 0}, {[]backend.MDSInfo{late, early, {Now: now}}, 0}, {[]backend.MDSInfo{unset, late, early}, time.Hour},
	} {
		if got := ClockAhead(c.members).Round(time.Hour); got != c.want {
			t.Errorf("%v: got %v, want %v", c.members, got, c.want)
		}
	}
}
