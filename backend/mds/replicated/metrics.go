package replicated

import (
	"github.com/prometheus/client_golang/prometheus"
)

// collector has what is worth watching about a member. The counters of the log and the links are
// their own.
type collector struct{ *Member }

var (
	leadsDesc   = prometheus.NewDesc("curve_mds_leads", "1 on the MDS that leads.", nil, nil)
	termDesc    = prometheus.NewDesc("curve_mds_term", "Term of the newest leader that is known.", nil, nil)
	appliedDesc = prometheus.NewDesc("curve_mds_applied_index", "Last log entry that the metadata have.", nil, nil)
	membersDesc = prometheus.NewDesc("curve_mds_voters", "MDS that vote.", nil, nil)
)

// Describe implements prometheus.Collector.
func (c collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{leadsDesc, termDesc, appliedDesc, membersDesc} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	leads := 0.
	if c.office.Load() != nil {
		leads = 1
	}
	_, term := c.node.Leader()
	gauge := func(d *prometheus.Desc, v float64) { ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v) }
	gauge(leadsDesc, leads)
	gauge(termDesc, float64(term))
	gauge(appliedDesc, float64(c.applied.Load()))
	gauge(membersDesc, float64(len(c.node.Voters())))
}

func (m *Member) collectors() []prometheus.Collector {
	return []prometheus.Collector{collector{m}, m.raftLog, m.net}
}

func (m *Member) startMetrics() {
	if m.opts.Metrics == nil {
		return
	}
	for _, c := range m.collectors() {
		if err := m.opts.Metrics.Register(c); err != nil {
			m.log.Warn("metrics of the MDS", "err", err)
		}
	}
}

func (m *Member) stopMetrics() {
	if m.opts.Metrics == nil {
		return
	}
	for _, c := range m.collectors() {
		m.opts.Metrics.Unregister(c)
	}
}
