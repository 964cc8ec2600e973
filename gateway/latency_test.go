package gateway

import (
	"testing"
	"time"
)

func TestPercentileIsAtMostAQuarterTooHigh(t *testing.T) {
	for d := 4 * time.Microsecond; d < 10*time.Second; d += d / 7 {
		var s exportStats
		for range 99 {
			s.latencies.observe(d)
		}
		s.latencies.observe(10 * d)
		change := new(reading).advance(&s, new(reading))
		if l := change.load(time.Second); l.P99 < d || l.P99 > d*5/4 || l.Slowest < 10*d || l.Slowest > 10*d*5/4 {
			t.Errorf("requests of %v: %+v", d, l)
		}
	}
}
