package raftnode

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/internal/timing"
)

func TestTimeThatTheProcessWasSuspendedIsNoStall(t *testing.T) {
	const tick, limit = 100 * time.Millisecond, time.Second
	synctest.Test(t, func(t *testing.T) {
		var write StallTimer
		var d timing.Awake
		after := func(sleep time.Duration, ticks int) time.Duration {
			for range ticks {
				time.Sleep(sleep)
				d.Tick(time.Now(), StallGap)
			}
			return d.Hung(write.Running(), limit)
		}
		if got := after(tick, 30); got != 0 {
			t.Errorf("an idle disk hangs for %v", got)
		}
		write.Begin()
		for _, step := range []struct {
			name  string
			sleep time.Duration
			ticks int
			want  time.Duration
		}{
			{"within the limit", tick, 10, 0},
			{"beyond the limit", tick, 10, 2 * time.Second},
			{"just after a suspension", 5 * time.Second, 1, 0},
			{"within the limit after it", tick, 10, 0},
			{"beyond the limit after it", tick, 1, limit + tick},
		} {
			if got := after(step.sleep, step.ticks); got != step.want {
				t.Errorf("%s: the write hangs for %v, want %v", step.name, got, step.want)
			}
		}
		if took := write.End(); took != 8100*time.Millisecond || after(tick, 1) != 0 {
			t.Errorf("the write took %v, and is still running for %v", took, write.Running())
		}
	})
}
