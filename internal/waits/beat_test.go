package waits

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestWaitsEndTogetherWheneverTheyBegan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		origin = time.Now()
		for _, tc := range []struct {
			name              string
			begin, period, at time.Duration
		}{
			{"early", 10 * time.Millisecond, time.Second, time.Second},
			{"late", 999 * time.Millisecond, time.Second, time.Second},
			{"a shorter period", 810 * time.Millisecond, 200 * time.Millisecond, time.Second},
			{"on the beat, it waits for the next one", time.Second, time.Second, 2 * time.Second},
		} {
			go func() {
				time.Sleep(tc.begin)
				if at := (<-NextBeat(tc.period)).Sub(origin); at != tc.at {
					t.Errorf("%s: ends at %v, want %v", tc.name, at, tc.at)
				}
			}()
		}
		time.Sleep(time.Minute)
	})
}
