package raftlog

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/opencurve/curve-nbd/storage/places"
)

// meters counts the writes and syncs.
type meters struct {
	batches, bytes, placed prometheus.Counter
	syncs                  prometheus.Histogram
	all                    []prometheus.Collector
}

func newMeters(l *Log) *meters {
	const prefix = "curve_raftlog_"
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{Name: prefix + name, Help: help})
	}
	of := func(name, help string, read func() float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: prefix + name, Help: help}, read)
	}
	locked := func(read func() int64) func() float64 {
		return func() float64 {
			l.mu.Lock()
			defer l.mu.Unlock()
			return float64(read())
		}
	}
	m := &meters{
		batches: counter("batches_total", "Writes of batches of records."),
		bytes:   counter("written_bytes_total", "Bytes written, padding included."),
		placed:  counter("placed_bytes_total", "Bytes of large writes that were written once, beside the log."),
		syncs: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: prefix + "sync_seconds", Help: "Time that syncs took.",
			Buckets: prometheus.ExponentialBuckets(50e-6, 2, 18),
		}),
	}
	m.all = []prometheus.Collector{
		m.batches, m.bytes, m.placed, m.syncs,
		of("queued_bytes", "Bytes queued and not yet durable.", locked(func() int64 { return l.queued })),
		of("cached_bytes", "Bytes of entries kept in memory.", locked(func() int64 { return l.cache.bytes })),
		of("spare_place_bytes", "Disk space of free places, which is kept for the next large writes.", l.ofPlaces((*places.Pool).SpareBytes)),
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: prefix + "copied_place_bytes_total", Help: "Bytes of large writes that were written again, because a small write changed them while the log needed them.",
		}, l.ofPlaces((*places.Pool).CopiedBytes)),
		of("segments", "Segments in use.", locked(func() int64 { return int64(len(l.segs)) })),
		of("live_bytes", "Bytes of records that are needed.", locked(l.liveBytes)),
		of("damaged_groups", "Groups that must be rebuilt. Alert on any.", func() float64 { return float64(len(l.Damaged())) }),
		of("spare_segments", "Segments ready for use.", func() float64 { return float64(l.pool.count()) }),
		of("stalled_seconds", "How long the write under way has been running.", func() float64 { return l.Stalled().Seconds() }),
	}
	return m
}

func (l *Log) ofPlaces(read func(*places.Pool) int64) func() float64 {
	return func() float64 {
		if l.opts.Places == nil {
			return 0
		}
		return float64(read(l.opts.Places))
	}
}

func (l *Log) liveBytes() int64 {
	var n int64
	for _, s := range l.segs {
		n += s.live
	}
	return n
}

// Describe implements prometheus.Collector.
func (l *Log) Describe(ch chan<- *prometheus.Desc) {
	for _, c := range l.meters.all {
		c.Describe(ch)
	}
}

// Collect implements prometheus.Collector.
func (l *Log) Collect(ch chan<- prometheus.Metric) {
	for _, c := range l.meters.all {
		c.Collect(ch)
	}
}
