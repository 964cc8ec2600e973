package shutdown

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/nbd/kernel"
)

// scene is a machine with one device. Its times count from the start of the shutdown.
type scene struct {
	// Other jobs run until jobsEnd, and the device answers nothing until away. unmapped is when somebody unmaps it.
	jobsEnd, away, unmapped, deadline time.Duration
	inFlight                          uint64

	began        time.Time
	saved        atomic.Bool
	disconnected chan struct{}
}

func (s *scene) othersRun(context.Context) bool { return time.Since(s.began) < s.jobsEnd }

func (s *scene) activity(int) (kernel.Activity, bool) {
	if time.Since(s.began) < s.away {
		return kernel.Activity{InFlight: s.inFlight}, true
	}
	return kernel.Activity{Done: s.inFlight}, s.unmapped == 0 || time.Since(s.began) < s.unmapped
}

func (s *scene) probe(int) {
	select {
	case <-time.After(s.away - time.Since(s.began)):
	case <-s.disconnected:
	}
}

func (s *scene) save(int) error {
	s.probe(0)
	s.saved.Store(time.Since(s.began) >= s.away)
	return nil
}

func (s *scene) disconnect(int) error { close(s.disconnected); return nil }

func TestEveryShutdownEndsAndSavesWhatItCan(t *testing.T) {
	const s, ever = time.Second, time.Hour
	for name, c := range map[string]struct {
		*scene
		ends       time.Duration
		cut, saved bool
	}{
		"the unit unmaps it":             {&scene{jobsEnd: ever, unmapped: 5 * s}, 5 * s, false, false},
		"a service needs ten minutes":    {&scene{jobsEnd: 600 * s}, 600 * s, true, true},
		"a failover":                     {&scene{jobsEnd: 100 * s, away: 50 * s, inFlight: 1}, 100 * s, true, true},
		"the cluster is away":            {&scene{jobsEnd: ever, away: ever, inFlight: 1}, stallLimit, true, false},
		"the gateway is dead":            {&scene{jobsEnd: ever, away: ever}, stallLimit, true, false},
		"the last sync gets no answer":   {&scene{away: ever}, stallLimit, true, false},
		"systemd would kill the gateway": {&scene{jobsEnd: ever, deadline: 80 * s}, 80*s - saveTime, true, true},
		"and its cluster is away":        {&scene{jobsEnd: ever, away: ever, deadline: 40 * s}, 40 * s, true, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := t.Context(), func() {}
			if c.deadline > 0 {
				ctx, cancel = context.WithTimeout(ctx, c.deadline)
			}
			defer cancel()
			c.began, c.disconnected = time.Now(), make(chan struct{})
			cut := false
			release(ctx, c.scene, []int{0}, func(string) { cut = true })
			if took := time.Since(c.began); took < c.ends || took > c.ends+2*s || cut != c.cut || c.scene.saved.Load() != c.saved {
				t.Errorf("%s: ended after %v, disconnected: %v, saved: %v", name, took, cut, c.scene.saved.Load())
			}
		})
	}
}

func TestOnlyRunningStopJobsOfOtherUnitsAreAwaited(t *testing.T) {
	const ours = "1 shutdown.target start waiting\n2 session-3.scope stop running\n3 " + unit + " stop running\n4 dbus.service stop waiting\n"
	for list, want := range map[string]jobs{
		"No jobs running.\n":                 {},
		"7 " + unit + " stop running\n":      {},
		ours:                                 {shutsDown: true},
		ours + "5 db.service stop running\n": {true, true},
	} {
		if got := parseJobs(list, "0::/user.slice/session-3.scope\n"); got != want {
			t.Errorf("%q: %+v", list, got)
		}
	}
}
