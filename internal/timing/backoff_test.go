package timing

import (
	"math"
	"testing"
	"time"
)

func TestBackoffGrowsToItsLimitAndStaysThere(t *testing.T) {
	b, wait := Backoff{First: 2, Last: 20}, time.Duration(0)
	for n, want := range []time.Duration{2, 4, 8, 16, 20, 20} {
		wait = b.After(wait)
		if wait != want || b.At(n) != want {
			t.Errorf("wait %d is %d by After and %d by At, want %d", n, wait, b.At(n), want)
		}
	}
	if got := b.At(math.MaxInt); got != b.Last {
		t.Errorf("after countless failures: %d", got)
	}
}
