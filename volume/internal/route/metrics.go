package route

import (
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Metrics has the counters about leader changes, of the routers that share it.
type Metrics struct {
	// Retries by reason, one for each row of retryTable.
	Retries                                                    map[string]prometheus.Counter
	Redirects, Timeouts, Searches, LeaderChanges, IllegalMoves prometheus.Counter
	FollowerReads                                              prometheus.Counter

	mu      sync.Mutex // guards routers
	routers map[*Router]struct{}
}

// NewMetrics makes the metrics curve_volume_route_*, and registers them, unless reg is nil.
func NewMetrics(reg prometheus.Registerer) *Metrics {
	retries := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "curve_volume_route_retries_total",
		Help: "Operations that were sent again, by the error that they had failed with.",
	}, []string{"reason"})
	collectors := []prometheus.Collector{retries}
	counter := func(name, help string) prometheus.Counter {
		c := prometheus.NewCounter(prometheus.CounterOpts{Name: "curve_volume_route_" + name, Help: help})
		collectors = append(collectors, c)
		return c
	}
	m := &Metrics{
		Retries:       make(map[string]prometheus.Counter),
		Redirects:     counter("redirects_total", "Operations that were sent again to the leader that a chunkserver named."),
		Timeouts:      counter("timeouts_total", "Operations that got no answer within the try timeout."),
		Searches:      counter("searches_total", "Times that all peers of a copyset were asked who leads."),
		LeaderChanges: counter("leader_changes_total", "Changes of a copyset's leader."),
		IllegalMoves:  counter("illegal_moves_total", "Bugs: changes of a route's state that are not allowed."),
		FollowerReads: counter("follower_reads_total", "Reads that a follower has served, because it was nearer or faster than the leader."),
		routers:       make(map[*Router]struct{}),
	}
	for i := range retryTable {
		m.Retries[retryTable[i].reason] = retries.WithLabelValues(retryTable[i].reason)
	}
	m.Retries[reasonCancelled] = retries.WithLabelValues(reasonCancelled)
	m.Retries[reasonOtherReplica] = retries.WithLabelValues(reasonOtherReplica)
	gauge := func(name, help string, value func(Gauges) float64) {
		collectors = append(collectors, prometheus.NewGaugeFunc(
			prometheus.GaugeOpts{Name: "curve_volume_route_" + name, Help: help},
			func() float64 { return value(m.Gauges()) }))
	}
	gauge("parked_operations", "Operations that wait for a leader, a back-off or older changes.",
		func(g Gauges) float64 { return float64(g.Parked) })
	gauge("leaderless_copysets", "Copysets with operations and without a known leader.",
		func(g Gauges) float64 { return float64(g.Leaderless) })
	gauge("longest_wait_seconds", "Age of the oldest operation that has no outcome.",
		func(g Gauges) float64 { return g.Longest.Seconds() })
	if reg != nil {
		reg.MustRegister(collectors...)
	}
	return m
}

func (m *Metrics) watch(r *Router) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.routers[r] = struct{}{}
}

func (m *Metrics) unwatch(r *Router) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.routers, r)
}

// Gauges returns the sums over all routers.
func (m *Metrics) Gauges() (g Gauges) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	for r := range m.routers {
		r.gauges(now, &g)
	}
	return g
}
