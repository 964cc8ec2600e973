package health

import (
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

var problemDesc = prometheus.NewDesc("curve_problem", "1 for each problem that health lists.", []string{"kind", "severity", "subject", "machine", "disk", "muted"}, nil)

// Collector is a prometheus.Collector of the problems that the function returns. The function must not wait.
type Collector func() []problem.Problem

// Describe implements prometheus.Collector.
func (Collector) Describe(to chan<- *prometheus.Desc) { to <- problemDesc }

// Collect implements prometheus.Collector.
func (c Collector) Collect(to chan<- prometheus.Metric) {
	sent := map[[6]string]bool{} // a series that occurs twice would fail the whole scrape
	for _, p := range c() {
		labels := [6]string{string(p.Kind), string(p.Severity), p.Subject.Name, p.Subject.Machine, p.Subject.Disk, strconv.FormatBool(p.MutedUntil != "")}
		for i := range labels {
			labels[i] = plain.Valid(labels[i])
		}
		if !sent[labels] {
			sent[labels] = true
			to <- prometheus.MustNewConstMetric(problemDesc, prometheus.GaugeValue, 1, labels[:]...)
		}
	}
}
