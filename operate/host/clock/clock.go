// Package clock provides a time of day that does not follow a wrong system clock at once.
//
// Schedules, tokens and certificates need the time of day, but a system clock can be years off: after a bad NTP answer,
// a typing error, or a boot with a dead battery. So a Clock advances by the monotonic clock, and follows a jump only
// after that has lasted for 15 minutes. In a cluster, its source is the time on which a majority of the MDS agree, so
// one wrong machine changes nothing, even if it leads.
package clock

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/topology"
)

const (
	// Tolerance is by how much clocks may differ and still agree. NTP keeps them far closer.
	Tolerance = 30 * time.Second
	// settling is how long a jump must last before it is believed.
	settling = 15 * time.Minute
	// askEvery is how often the MDS are asked, and freshFor how long their answers count.
	askEvery, freshFor = 10 * time.Second, time.Minute
	askTimeout         = 2 * time.Second
	// learnEvery is how often the MDS are asked after a start, until they have answered.
	learnEvery = time.Second
)

// earliest is the least plausible time. A clock that shows less has never been set.
var earliest = backend.EarliestTime()

// reading is a time of day, with the moment of the monotonic clock at which it was right.
type reading struct{ shown, at time.Time }

func read(shown time.Time) reading { return reading{shown.Round(0), time.Now()} }

func (r reading) now() time.Time { return r.shown.Add(time.Since(r.at)) }

func (r reading) isFresh() bool { return !r.at.IsZero() && time.Since(r.at) < freshFor }

func agree(a, b time.Time) bool { return a.Sub(b).Abs() <= Tolerance }

// Clock is safe for concurrent use.
type Clock struct {
	system func() time.Time

	mu sync.Mutex // guards all below
	// believed is the reading from which Now advances. doubted is since when the source has disagreed with it, and zero
	// while it agrees.
	believed reading
	doubted  time.Time
	// majority is what most MDS have last agreed on, zero if they never have.
	majority reading
	// median is the median of the times that the MDS last reported, even if they disagree.
	median reading
}

// New returns a clock that begins with the system's time.
func New(system func() time.Time) *Clock { return &Clock{system: system, believed: read(system())} }

// Now returns the time of day, without a monotonic reading. It can go back.
func (c *Clock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	source, believed := c.system().Round(0), c.believed.now()
	if agreed, known := c.agreed(); known && !agree(source, agreed) {
		source = agreed
	}
	if c.doubted.IsZero() {
		c.doubted = time.Now()
	}
	if !agree(source, believed) && time.Since(c.doubted) < settling && (!believed.Before(earliest) || source.Before(earliest)) {
		return believed
	}
	c.believed, c.doubted = read(source), time.Time{}
	return source
}

// Lenient is like Now, for checking whether something has expired. It is never far ahead of the median of the MDS, so
// that what they issue does not count as expired just after their clocks were set back.
func (c *Clock) Lenient() time.Time {
	now := c.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	if median := c.median.now(); c.median.isFresh() && now.Sub(median) > Tolerance {
		return median
	}
	return now
}

func (c *Clock) agreed() (_ time.Time, known bool) {
	return c.majority.now(), c.majority.isFresh()
}

// Skew returns by how much the system's clock is ahead of most MDS, and 0 if they agree or that is not known.
func (c *Clock) Skew() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if agreed, known := c.agreed(); known && !agree(c.system(), agreed) {
		return c.system().Sub(agreed)
	}
	return 0
}

// noteMDSTimes takes in the clocks of the MDS, which have just answered. Their first agreement is believed at once, as the
// system's clock may have been wrong from the start.
func (c *Clock) noteMDSTimes(mds []backend.MDSInfo) {
	if slices.ContainsFunc(mds, func(m backend.MDSInfo) bool { return !m.Now.Before(earliest) }) {
		c.mu.Lock()
		c.median = read(time.Now().Add(-topology.ClockAhead(mds)))
		c.mu.Unlock()
	}
	if agreed, ok := Majority(mds); ok {
		c.mu.Lock()
		if c.majority.at.IsZero() {
			c.believed = read(agreed)
		}
		c.majority = read(agreed)
		c.mu.Unlock()
	}
	c.Now() // updates doubted even while nobody asks for the time
}

// Majority returns the time on which more than half of the MDS agree.
func Majority(mds []backend.MDSInfo) (agreed time.Time, ok bool) {
	for _, one := range mds {
		others := slices.DeleteFunc(slices.Clone(mds), func(other backend.MDSInfo) bool { return other.Now.IsZero() || !agree(one.Now, other.Now) })
		if !one.Now.Before(earliest) && 2*len(others) > len(mds) {
			return one.Now, true
		}
	}
	return agreed, false
}

// Learn asks the MDS until the clock can be trusted after a start: a majority of them agree on the time, or all have
// answered without agreeing. A machine that has just booted often misses their first answers, and its own clock may be
// wrong. Without such an answer, Learn returns after settling, as the system's time has lasted then. It returns at once
// if ask is nil.
func (c *Clock) Learn(ctx context.Context, ask func(context.Context) ([]backend.MDSInfo, error)) {
	if ask == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, settling)
	defer cancel()
	for range waits.NowAndTicks(ctx, learnEvery) {
		mds := c.askOnce(ctx, ask)
		allAnswered := len(mds) > 0 && !slices.ContainsFunc(mds, func(m backend.MDSInfo) bool { return !m.Alive })
		if _, agreed := Majority(mds); agreed || allAnswered {
			return
		}
	}
}

// askOnce asks the MDS for their times, passes them to hear, and returns them. ask may be nil without a cluster.
func (c *Clock) askOnce(ctx context.Context, ask func(context.Context) ([]backend.MDSInfo, error)) []backend.MDSInfo {
	var mds []backend.MDSInfo
	if ask != nil {
		ctx, cancel := context.WithTimeout(ctx, askTimeout)
		defer cancel()
		mds, _ = ask(ctx) // the next round tries again
	}
	c.noteMDSTimes(mds)
	return mds
}

// FollowInDoubt is like Follow, for servers of which a cluster has many. Once the MDS have agreed with the system's
// clock, it stops asking until that clock jumps.
func (c *Clock) FollowInDoubt(ctx context.Context, ask func(context.Context) ([]backend.MDSInfo, error)) {
	for range waits.NowAndTicks(ctx, askEvery) {
		c.mu.Lock()
		confirmed := !c.majority.at.IsZero() && agree(c.system(), c.majority.now())
		c.mu.Unlock()
		if !confirmed {
			c.askOnce(ctx, ask)
		}
	}
}

// Follow keeps asking the MDS until ctx ends.
func (c *Clock) Follow(ctx context.Context, ask func(context.Context) ([]backend.MDSInfo, error)) {
	for range waits.NowAndTicks(ctx, askEvery) {
		c.askOnce(ctx, ask)
	}
}
