package replicated

import (
	"github.com/prometheus/client_golang/prometheus"
)

// collectors returns the metrics of a member, including those of its log and links.
func (m *Member) collectors() []prometheus.Collector {
	gauge := func(name, help string, value func() float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value)
	}
	return []prometheus.Collector{
		gauge("curve_mds_leads", "1 on the MDS that leads.", func() float64 {
			if m.servedTerm.Load() != nil {
				return 1
			}
			return 0
		}),
		gauge("curve_mds_term", "Term of the newest leader that is known.", func() float64 {
			_, term := m.node.Leader()
			return float64(term)
		}),
		gauge("curve_mds_applied_index", "Last log entry that the metadata have.", func() float64 { return float64(m.applied.Load()) }),
		gauge("curve_mds_voters", "MDS that vote.", func() float64 { return float64(len(m.node.Voters())) }),
		m.raftLog, m.net,
	}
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
