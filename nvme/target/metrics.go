package target

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/iscsi/registry"
)

func (s *Server) registerMetrics() {
	s.connects = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "curve_nvme_connects_total", Help: "Connections of NVMe queues, by outcome: ok or refused.",
	}, []string{"outcome"})
	if s.opts.Metrics == nil {
		return
	}
	gauge := func(name, help string, labels prometheus.Labels, value func() int) {
		s.opts.Metrics.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help, ConstLabels: labels},
			func() float64 { return float64(value()) }))
	}
	s.opts.Metrics.MustRegister(s.connects)
	gauge("curve_nvme_controllers", "Controllers of NVMe hosts, without those for discovery.", nil, s.controllers.count)
	gauge("curve_nvme_reserve_bytes", "Memory for data that came with a command while no buffer was free.", nil, func() int {
		_, bytes := s.reserve.InFlight()
		return int(bytes)
	})
	for state, active := range map[string]bool{"active": true, "standby": false} {
		gauge("curve_nvme_namespaces", "Namespaces that hosts have open here: active, or standby if their commands are forwarded or refused.",
			prometheus.Labels{"state": state}, func() int {
				return s.namespaces.Count(func(n *namespace) bool { return (n.medium.Load() != nil) == active })
			})
	}
}

// traffic counts what a controller has read and written.
type traffic struct{ reads, writes, readBytes, writeBytes atomic.Uint64 }

func (t *traffic) add(op backend.OpKind, bytes int64) {
	switch op {
	case backend.OpRead:
		t.reads.Add(1)
		t.readBytes.Add(uint64(bytes))
	case backend.OpWrite:
		t.writes.Add(1)
		t.writeBytes.Add(uint64(bytes))
	}
}

func (t *traffic) load() registry.Traffic {
	return registry.Traffic{Reads: t.reads.Load(), Writes: t.writes.Load(), ReadBytes: t.readBytes.Load(), WriteBytes: t.writeBytes.Load()}
}
