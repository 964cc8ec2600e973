package clusterwatch

import (
	"testing"
	"time"
)

func TestASkewIsStoredAgainOnlyWhenItHasChanged(t *testing.T) {
	agreed := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	for _, c := range []struct{ ahead, stored, want time.Duration }{
		{10 * time.Second, 0, 0}, {-10 * time.Second, time.Hour, 0}, {time.Hour, 0, time.Hour},
		{time.Hour + 2*time.Second, time.Hour, time.Hour}, {-time.Hour, time.Hour, -time.Hour},
	} {
		if got := skewOf(agreed.Add(c.ahead), agreed, c.stored); got != c.want {
			t.Errorf("a clock that is %v ahead, and was %v: got %v, want %v", c.ahead, c.stored, got, c.want)
		}
	}
	if got := skewOf(time.Time{}, agreed, 0); got != 0 {
		t.Errorf("a server that does not tell its time is %v ahead", got)
	}
}
