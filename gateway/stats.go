package gateway

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/opencurve/curve-nbd/backend"
)

// opCount is the number of values that backend.OpKind takes.
const opCount = int(backend.OpFlush) + 1

// Tally counts what a connection does, by operation, until Handle.Count. It has no lock, so that
// counting a request takes a few additions.
type Tally struct {
	requests, bytes [opCount]uint64
	failures        *failures // nil for none
}

// Add counts one request of an operation and its payload bytes.
func (t *Tally) Add(op backend.OpKind, bytes int64, err error) {
	t.requests[op]++
	if err != nil {
		t.fail(op, err)
		return
	}
	t.bytes[op] += uint64(bytes)
}

// opCounters count requests by operation.
type opCounters struct {
	requests, errors, bytes [opCount]atomic.Uint64
}

// exportStats are the counters of one export. They outlive it, so that a time series does not
// end when the last client leaves. clients.gather adds the counts of present clients.
type exportStats struct {
	opCounters
	connections atomic.Int64
	failures    [causeCount]atomic.Uint64
	latencies   latencies
}

// stats is the gateway's prometheus.Collector.
type stats struct {
	gateway *Gateway
	latency [opCount]prometheus.Observer

	mu      sync.Mutex // guards exports and ranked
	exports map[string]*exportStats
	ranked  time.Time
}

var (
	descRequests    = desc("curve_volume_requests_total", "Requests served, by operation.", "volume", "op")
	descErrors      = desc("curve_volume_errors_total", "Requests answered with an error, by operation.", "volume", "op")
	descFailures    = desc("curve_volume_failures_total", "Requests that failed though the client did nothing wrong, by cause. Alert on any.", "volume", "cause")
	descBytes       = desc("curve_volume_bytes_total", "Payload or range bytes of requests served, by operation.", "volume", "op")
	descConnections = desc("curve_volume_connections", "Client connections.", "volume")
	descSize        = desc("curve_volume_size_bytes", "Size of an open volume.", "volume")
	descQueued      = desc("curve_volume_queued_requests", "Requests that went through the queues and are not complete.", "volume")
	descOldest      = desc("curve_io_oldest_inflight_seconds", "Longest wait of a request that is not complete, without the wait for the volume's own limits: a stall shows here.", "volume")
	descLost        = desc("curve_volume_lost", "1 while clients are here whose volume another gateway has taken over.", "volume")
	descInFlight    = desc("curve_gateway_inflight_requests", "Permits out, in requests.")
	descInBytes     = desc("curve_gateway_inflight_bytes", "Permits out, in bytes.")
	descBuffers     = desc("curve_gateway_buffer_bytes", "Memory in payload buffers, lent and kept.")
	descTroubles    = desc("curve_gateway_troubles", "What is wrong now, as `curve-nbd status` lists it: 0 is well.")
)

func desc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc(name, help, labels, nil)
}

func newStats(g *Gateway, reg prometheus.Registerer) *stats {
	s := &stats{gateway: g, exports: make(map[string]*exportStats)}
	h := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "curve_gateway_request_seconds",
		Help:    "Latency of requests from their arrival to their reply, without the wait for the volume's own limits.",
		Buckets: prometheus.ExponentialBuckets(4e-6, 4, 12), // 4 us to 17 s
	}, []string{"op"})
	for op := range opCount {
		s.latency[op] = h.WithLabelValues(backend.OpKind(op).String())
	}
	if reg != nil {
		reg.MustRegister(h, s)
	}
	return s
}

// forExport returns the counters of a name, for its whole life.
func (s *stats) forExport(name string) *exportStats {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.exports[name]
	if e == nil {
		e = &exportStats{}
		s.exports[name] = e
	}
	return e
}

func (s *stats) all() []*exportStats {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.exports))
}

// forget drops the counters of a volume that was removed.
func (s *stats) forget(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.exports, name)
}

// Describe implements prometheus.Collector.
func (s *stats) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{descRequests, descErrors, descBytes, descConnections, descSize,
		descQueued, descOldest, descInFlight, descInBytes, descBuffers, descFailures, descTroubles, descLost, descLatency} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (s *stats) Collect(ch chan<- prometheus.Metric) {
	gauge := func(d *prometheus.Desc, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	s.gateway.clients.gather()
	s.mu.Lock()
	for name, e := range s.exports {
		gauge(descConnections, float64(e.connections.Load()), name)
		for op := int(backend.OpRead); op < opCount; op++ {
			label := backend.OpKind(op).String()
			counter := func(d *prometheus.Desc, v uint64) {
				ch <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(v), name, label)
			}
			counter(descRequests, e.requests[op].Load())
			counter(descErrors, e.errors[op].Load())
			counter(descBytes, e.bytes[op].Load())
		}
		for c := causeClient + 1; c < causeCount; c++ {
			ch <- prometheus.MustNewConstMetric(descFailures, prometheus.CounterValue, float64(e.failures[c].Load()), name, causes[c].label)
		}
	}
	s.mu.Unlock()
	s.collectLatencies(ch)
	type load struct{ size, queued, oldest float64 }
	loads := make(map[string]load) // readers have a second export of the name
	for _, e := range s.gateway.openExports() {
		n, oldest := e.backlog()
		l := loads[e.name]
		loads[e.name] = load{max(l.size, float64(e.volume().Size())), l.queued + float64(n), max(l.oldest, oldest.Seconds())}
	}
	for name, l := range loads {
		gauge(descSize, l.size, name)
		gauge(descQueued, l.queued, name)
		gauge(descOldest, l.oldest, name)
	}
	lost := make(map[string]float64)
	for name := range loads {
		lost[name] = 0
	}
	for _, a := range s.gateway.endedAttachments() {
		lost[a.export.name] = 1
	}
	for name, is := range lost {
		gauge(descLost, is, name)
	}
	n, bytes := s.gateway.limits.InFlight()
	gauge(descInFlight, float64(n))
	gauge(descInBytes, float64(bytes))
	gauge(descBuffers, float64(s.gateway.buffers.heldBytes()))
	gauge(descTroubles, float64(len(s.gateway.Troubles())))
}
