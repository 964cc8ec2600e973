package volume

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/opencurve/curve-nbd/volume/internal/route"
)

// Stats has the metrics of the volumes that share it: the latency of each stage, for requests that
// went through the queues, and counters about leader changes. The gateway measures whole requests.
type Stats struct {
	aio, split, dispatch, backend prometheus.Observer
	// shortcuts counts the requests of submitWhole.
	shortcuts prometheus.Counter

	route *route.Metrics
}

// NewStats makes the metrics curve_volume_stage_seconds{stage}, curve_volume_shortcut_requests_total and
// curve_volume_route_*, and registers them, unless reg is nil.
func NewStats(reg prometheus.Registerer) *Stats {
	h := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name: "curve_volume_stage_seconds",
		Help: "Time queued requests spend in each stage: waiting in the aio queue, in split, waiting for dispatch, in the backend. The wait for the volume's own limits is left out.",
		// 1 us to 16 s, four times wider each.
		Buckets: prometheus.ExponentialBuckets(1e-6, 4, 13),
	}, []string{"stage"})
	shortcuts := prometheus.NewCounter(prometheus.CounterOpts{
		Name: "curve_volume_shortcut_requests_total",
		Help: "Submitted requests that went straight to the backend, without aio queue, split and dispatch.",
	})
	if reg != nil {
		reg.MustRegister(h, shortcuts)
	}
	return &Stats{
		aio:       h.WithLabelValues("aio"),
		split:     h.WithLabelValues("split"),
		dispatch:  h.WithLabelValues("dispatch"),
		backend:   h.WithLabelValues("backend"),
		shortcuts: shortcuts,
		route:     route.NewMetrics(reg),
	}
}

// piece observes the latencies of a piece that the backend has completed at now.
func (s *Stats) piece(p *piece, now time.Time) {
	if !p.dispatchedAt.IsZero() {
		s.dispatch.Observe(p.sentAt.Sub(p.dispatchedAt).Seconds())
	}
	s.backend.Observe(now.Sub(p.sentAt).Seconds())
}
