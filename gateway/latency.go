package gateway

import (
	"cmp"
	"maps"
	"math/bits"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

const (
	// latencyBuckets has four buckets for each power of two of microseconds, up to 134 s.
	latencyBuckets = 104
	// maxTimedVolumes bounds the volumes with a histogram in Prometheus. They are ranked by the time that their
	// requests took since the start of the previous rankPeriod.
	maxTimedVolumes = 100
	rankPeriod      = 5 * time.Minute
)

var descLatency = desc("curve_volume_request_seconds", "Latency of requests without the wait for the volume's own limits, for the 100 open volumes whose requests have lately taken most time.", "volume")

// latencies is the histogram of one volume.
type latencies struct {
	buckets [latencyBuckets]atomic.Uint64
	sum     atomic.Int64 // of microseconds
	// held is the total time in microseconds that requests have waited for the volume's QoS limits. That time is not in
	// buckets or sum.
	held atomic.Int64
	// earlier has sum at the starts of the last two rank periods. stats.mu guards it.
	earlier [2]int64
}

func (l *latencies) observe(d time.Duration) {
	micros := uint64(max(d.Microseconds(), 0))
	shift := max(bits.Len64(micros)-3, 0)
	l.buckets[min(4*shift+int(micros>>shift), latencyBuckets-1)].Add(1)
	l.sum.Add(int64(micros))
}

// bucketEnd is the latency at which the next bucket begins.
func bucketEnd(i int) time.Duration {
	shift := max(i/4-1, 0)
	return time.Duration(i-4*shift+1) << shift * time.Microsecond
}

// collectLatencies exports the histograms with the buckets of curve_gateway_request_seconds.
func (s *stats) collectLatencies(ch chan<- prometheus.Metric) {
	open, recent := map[string]*latencies{}, map[string]int64{}
	for _, e := range s.gateway.openExports() {
		open[e.name] = &e.stats.latencies
	}
	s.mu.Lock()
	if time.Since(s.ranked) >= rankPeriod {
		s.ranked = time.Now()
		for _, l := range open {
			l.earlier = [2]int64{l.earlier[1], l.sum.Load()}
		}
	}
	for name, l := range open {
		recent[name] = l.sum.Load() - l.earlier[0]
	}
	s.mu.Unlock()
	names := slices.SortedFunc(maps.Keys(open), func(a, b string) int { return cmp.Or(cmp.Compare(recent[b], recent[a]), cmp.Compare(a, b)) })
	for _, name := range names[:min(len(names), maxTimedVolumes)] {
		count, buckets := uint64(0), map[float64]uint64{}
		for i := range latencyBuckets {
			count += open[name].buckets[i].Load()
			if i%8 == 3 && len(buckets) < 12 {
				buckets[bucketEnd(i).Seconds()] = count
			}
		}
		ch <- prometheus.MustNewConstHistogram(descLatency, count, float64(open[name].sum.Load())/1e6, buckets, name)
	}
}
