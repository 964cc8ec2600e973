//go:build planted && !race

package simcluster

import (
	"log/slog"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

func init() {
	raftnet.InstrumentClock = func(log *slog.Logger) func() time.Duration { return processOf(log.Handler()).clock.stopped }
}

// clock is the one by which a process measures leases, promises and the silence of its peers. Timers go on when it stops.
type clock struct {
	mu sync.Mutex
	// stops counts the faults that stop it, which they have done since then. lost is the time of all earlier stops.
	stops int
	since time.Time
	lost  time.Duration
}

func (c *clock) stopped() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stops > 0 {
		return c.lost + time.Since(c.since)
	}
	return c.lost
}

func (c *clock) addStops(n int) {
	lost := c.stopped()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stops, c.since, c.lost = c.stops+n, time.Now(), lost
}

// stopClock is like the pause of a virtual machine: it is silent towards its peers, and its leases do not run out.
func (n *nemesis) stopClock(m *machine) func() {
	clock, heal := &m.process.Load().clock, n.partition(m)
	clock.addStops(1)
	return func() {
		clock.addStops(-1)
		heal()
	}
}
