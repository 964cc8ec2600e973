package clusterwatch

import (
	"cmp"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/operate/health"
	"github.com/opencurve/curve-nbd/operate/topology"
)

var (
	problemsDesc     = prometheus.NewDesc("curve_cluster_problems", "Problems that the reports of the MDS and the chunkservers show.", nil, nil)
	mdsDesc          = prometheus.NewDesc("curve_cluster_mds", "MDS: serving, follower, joining or down.", []string{"state"}, nil)
	chunkserversDesc = prometheus.NewDesc("curve_cluster_chunkservers", "Chunkservers: online, unstable, down, offline, maintenance, retiring or retired.", []string{"state"}, nil)
	downDesc         = prometheus.NewDesc("curve_cluster_chunkserver_down", "1 while a chunkserver is silent, unless it is in maintenance.", []string{"server", "zone"}, nil)
	fillDesc         = prometheus.NewDesc("curve_cluster_chunkserver_used_ratio", "Used share of a chunkserver, 1 when it takes no more changes.", []string{"server", "zone"}, nil)
	copysetsDesc     = prometheus.NewDesc("curve_cluster_copysets", "Copysets: healthy, degraded, unavailable or no_majority.", []string{"state"}, nil)
	damageDesc       = prometheus.NewDesc("curve_cluster_damaged_copysets", "Copysets with a damaged replica, or with lost blocks.", []string{"kind"}, nil)
	capacityDesc     = prometheus.NewDesc("curve_cluster_capacity_bytes", "Space: raw counts every replica, usable and used count data once.", []string{"kind"}, nil)
	poolCapacityDesc = prometheus.NewDesc("curve_cluster_pool_capacity_bytes", "Space of a pool: raw counts every replica, usable and used count data once.", []string{"pool", "kind"}, nil)
	poolCopysetsDesc = prometheus.NewDesc("curve_cluster_pool_copysets", "Copysets of a pool: healthy, degraded, unavailable or no_majority.", []string{"pool", "state"}, nil)
	movesDesc        = prometheus.NewDesc("curve_cluster_moves", "Copysets that copy a replica: repair or rebalance.", []string{"kind"}, nil)
	leftDesc         = prometheus.NewDesc("curve_cluster_move_left_bytes", "Bytes that moves still have to copy.", nil, nil)
	versionsDesc     = prometheus.NewDesc("curve_cluster_versions", "Running MDS and chunkservers by version.", []string{"version"}, nil)
	certificatesDesc = prometheus.NewDesc("curve_cluster_certificates", "Certificates of MDS and chunkservers: valid, expiring, expired or unknown.", []string{"state"}, nil)
)

// Describe implements prometheus.Collector. It describes no metrics, because a follower exports none.
func (*Watcher) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector. It reports the last evaluation, and never waits.
func (w *Watcher) Collect(to chan<- prometheus.Metric) {
	s, g := w.status.Load(), gauges(to)
	if s == nil {
		return
	}
	sum, space := s.Summary(), s.Capacity()
	g.set(problemsDesc, float64(len(s.Problems)))
	health.Collector(w.Problems).Collect(to)
	g.count(copysetsDesc, copysetStates(sum))
	g.count(damageDesc, counts{"replica": sum.Damaged, "lost": sum.Lost})
	g.count(movesDesc, counts{"repair": sum.Repairing, "rebalance": sum.Rebalancing})
	g.set(leftDesc, float64(sum.LeftBytes))
	g.set(capacityDesc, float64(space.RawBytes), "raw")
	g.set(capacityDesc, float64(space.UsableBytes), "usable")
	g.set(capacityDesc, float64(space.UsedBytes), "used")
	g.servers(s)
	g.pools(s)
	certificates := counts{"valid": 0, "expiring": 0, "expired": 0, "unknown": 0}
	for _, c := range valueOf(&w.surveys) {
		certificates[c.certificateState(time.Now().Add(-s.ClockAhead))]++
	}
	g.count(certificatesDesc, certificates)
}

type (
	gauges chan<- prometheus.Metric
	counts map[string]int
)

func copysetStates(sum topology.Summary) counts {
	return counts{"healthy": sum.Healthy, "degraded": sum.Degraded, "unavailable": sum.Unavailable, "no_majority": sum.NoMajority}
}

// pools also describes a cluster with only the default pool, so that one query fits every cluster.
func (g gauges) pools(s *topology.Status) {
	pools := s.Pools
	if len(pools) == 0 {
		pools = []topology.Pool{{Name: backend.DefaultPool, Capacity: s.Capacity()}}
	}
	for _, p := range pools {
		for kind, bytes := range map[string]int64{"raw": p.RawBytes, "usable": p.UsableBytes, "used": p.UsedBytes} {
			g.set(poolCapacityDesc, float64(bytes), p.Name, kind)
		}
		for state, n := range copysetStates(s.In(p.Name).Summary()) {
			g.set(poolCopysetsDesc, float64(n), p.Name, state)
		}
	}
}

func (g gauges) servers(s *topology.Status) {
	versions, members := counts{}, counts{"serving": 0, "follower": 0, "joining": 0, down: 0}
	for _, m := range s.MDS {
		members[m.State]++
		if m.State != down {
			versions[cmp.Or(m.Version, "unknown")]++
		}
	}
	states := counts{"online": 0, "unstable": 0, down: 0, "offline": 0, "maintenance": 0, "retiring": 0, "retired": 0}
	for _, c := range s.Chunkservers {
		state, silent := c.Condition(), 0.0
		if c.MaintainedUntil != "" {
			state = "maintenance"
		} else if c.Silent {
			silent = 1
		}
		states[state]++
		if c.State == string(backend.ServerRetired) {
			continue
		}
		g.set(downDesc, silent, c.ID, c.Zone)
		if !c.Silent {
			g.set(fillDesc, c.Fill(), c.ID, c.Zone)
			versions[cmp.Or(c.Version, "unknown")]++
		}
	}
	g.count(mdsDesc, members)
	g.count(chunkserversDesc, states)
	g.count(versionsDesc, versions)
}

func (g gauges) count(desc *prometheus.Desc, byLabel counts) {
	for label, n := range byLabel {
		g.set(desc, float64(n), label)
	}
}

func (g gauges) set(desc *prometheus.Desc, value float64, labels ...string) {
	if m, err := prometheus.NewConstMetric(desc, prometheus.GaugeValue, value, labels...); err == nil { // else a label is not UTF-8
		g <- m
	}
}
