package clock

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const year = 365 * 24 * time.Hour

// truth is the right time. That of a bubble is before the program was written.
func truth() time.Time { return time.Now().Round(0).Add(27 * year) }

// machine has a system clock that is off by so much.
type machine struct{ off atomic.Int64 }

func (m *machine) now() time.Time        { return truth().Add(time.Duration(m.off.Load())) }
func (m *machine) set(off time.Duration) { m.off.Store(int64(off)) }

func start(t *testing.T, m *machine, mds ...*machine) *Clock {
	c := New(m.now)
	go c.Follow(t.Context(), func(context.Context) (all []backend.MDSInfo, _ error) {
		for _, one := range mds {
			all = append(all, backend.MDSInfo{Now: one.now()})
		}
		return all, nil
	})
	synctest.Wait()
	return c
}

func wantOff(t *testing.T, c *Clock, after, want time.Duration, when string) {
	t.Helper()
	time.Sleep(after)
	if c.Now().Sub(truth()) != want {
		t.Errorf("%s, the clock is off by %v, want %v", when, c.Now().Sub(truth()), want)
	}
}

func TestAJumpCountsOnlyOnceItHasLasted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := new(machine)
		c := start(t, m)
		for _, off := range []time.Duration{year, -year, -57 * year} {
			m.set(off)
			wantOff(t, c, settling-time.Minute, 0, "during a jump")
			m.set(0)
			wantOff(t, c, time.Minute, 0, "after it")
		}
		m.set(2 * time.Second)
		wantOff(t, c, 0, 2*time.Second, "after a small correction")
		m.set(year)
		wantOff(t, c, settling+time.Minute, year, "when it has lasted")
	})
}

func TestAClockThatWasNeverSetIsCorrectedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := new(machine)
		m.set(-57 * year)
		c := start(t, m)
		m.set(0)
		wantOff(t, c, 0, 0, "after NTP")
	})
}

func TestMostMDSOutvoteTheOwnClockForEver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, others := new(machine), new(machine)
		m.set(year)
		c := start(t, m, m, others, others)
		wantOff(t, c, 0, 0, "after a start with a wrong clock")
		if c.Skew() != year {
			t.Errorf("the skew is %v", c.Skew())
		}
		wantOff(t, c, 24*time.Hour, 0, "a day later")
		m.set(0)
		others.set(year)
		wantOff(t, c, settling-time.Minute, 0, "when most MDS jump together")
	})
}

func TestNothingExpiresByAClockThatMostMDSHaveLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := new(machine)
		m.set(year)
		c := start(t, m, m)
		for _, off := range []time.Duration{0, 2 * year} {
			m.set(off)
			time.Sleep(time.Minute)
			if c.Lenient().Sub(truth()) != min(off, year) {
				t.Errorf("after a jump to %v, it judges by %v", off, c.Lenient().Sub(truth()))
			}
		}
	})
}

func TestAChunkserverAsksOnlyWhileItsClockIsInDoubt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := new(machine)
		m.set(9 * year)
		var asked atomic.Int64
		c := New(m.now)
		go c.FollowInDoubt(t.Context(), func(context.Context) ([]backend.MDSInfo, error) {
			asked.Add(1)
			return []backend.MDSInfo{{Now: truth()}, {Now: truth()}, {Now: m.now()}}, nil
		})
		wantOff(t, c, time.Hour, 0, "after a start with a wrong clock")
		m.set(0)
		before := asked.Load()
		wantOff(t, c, time.Hour, 0, "after NTP")
		if asked.Load() > before+1 {
			t.Errorf("it has asked %d times since", asked.Load()-before)
		}
		m.set(year)
		wantOff(t, c, time.Hour, 0, "after a jump")
	})
}

func TestNothingExpiresByOneOfThreeClocksThatAllDiffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, right, unset := new(machine), new(machine), new(machine)
		m.set(9 * year)
		unset.set(-57 * year)
		if off := start(t, m, m, right, unset).Lenient().Sub(truth()); off != 0 {
			t.Errorf("it judges by a clock that is off by %v", off)
		}
	})
}

func TestAMachineThatBootsLearnsTheTimeBeforeItGoesByIt(t *testing.T) {
	const neverSet = -57 * year
	at := func(off time.Duration) backend.MDSInfo { return backend.MDSInfo{Alive: true, Now: truth().Add(off)} }
	silent, ofRelease3 := backend.MDSInfo{}, backend.MDSInfo{Alive: true}
	for _, c := range []struct {
		name string
		// answers are those of the MDS, so long after the boot of a machine whose clock is off by own.
		answers func(since, own time.Duration) []backend.MDSInfo
		waits   time.Duration
		right   bool
	}{
		{"the network comes up late", func(since, own time.Duration) []backend.MDSInfo {
			if since < 5*time.Second {
				return nil
			}
			return []backend.MDSInfo{silent, at(0), at(0)}
		}, 5 * time.Second, true},
		{"its own MDS and one other answer first", func(since, own time.Duration) []backend.MDSInfo {
			if since < time.Minute {
				return []backend.MDSInfo{at(own), at(0), silent}
			}
			return []backend.MDSInfo{at(own), at(0), at(0)}
		}, time.Minute, true},
		{"no MDS tells its time", func(_, _ time.Duration) []backend.MDSInfo {
			return []backend.MDSInfo{ofRelease3, ofRelease3, ofRelease3}
		}, 0, false},
		{"the MDS that would decide is lost", func(_, own time.Duration) []backend.MDSInfo {
			return []backend.MDSInfo{at(own), at(0), silent}
		}, settling, false},
	} {
		for _, own := range []time.Duration{neverSet, year} {
			synctest.Test(t, func(t *testing.T) {
				m, boot := new(machine), time.Now()
				m.set(own)
				clock := New(m.now)
				clock.Learn(t.Context(), func(context.Context) ([]backend.MDSInfo, error) { return c.answers(time.Since(boot), own), nil })
				if waited := time.Since(boot); waited != c.waits {
					t.Errorf("%s: it has waited for %v, want %v", c.name, waited, c.waits)
				}
				want := own
				if c.right {
					want = 0
				}
				wantOff(t, clock, 0, want, "when "+c.name)
			})
		}
	}
}
