package gateway

import (
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// Load is the IO between two readings of a Meter.
type Load struct {
	// These are per second.
	Reads, Writes, ReadBytes, WriteBytes float64
	// P99 and Slowest are up to a quarter too high. Slowest includes the requests that still wait. Both leave out
	// the wait for a volume's own QoS limits.
	P99, Slowest time.Duration
	// Queue is the mean number of requests in flight, including those that wait for QoS limits.
	Queue float64
}

// VolumeLoad is the Load of an open volume.
type VolumeLoad struct {
	Name string
	Load
	Clients int64
	// Throttled says that requests have waited for the volume's QoS limits for a tenth of the time or more.
	Throttled bool
}

// Meter turns the counters of a gateway into rates. It is for one goroutine.
type Meter struct {
	gateway *Gateway
	at      time.Time
	last    map[*exportStats]*reading
}

// reading has the counters of a volume.
type reading struct {
	counts    [4]uint64 // reads, writes, bytes read, bytes written
	buckets   [latencyBuckets]uint64
	micros    int64 // total time of requests in flight, including waits for QoS limits
	throttled time.Duration
}

// NewMeter returns a Meter whose first reading covers all IO since the gateway's start.
func (g *Gateway) NewMeter() *Meter { return &Meter{gateway: g, at: g.started} }

// Read returns the load since the last call, of the whole gateway and of each open volume.
func (m *Meter) Read() (total Load, volumes []VolumeLoad) {
	g, now := m.gateway, time.Now()
	span := max(now.Sub(m.at), time.Millisecond)
	g.clients.gather()
	open := map[*exportStats][]*export{} // readers have a second export of the name
	for _, e := range g.openExports() {
		open[e.stats] = append(open[e.stats], e)
	}
	var sum reading
	next := make(map[*exportStats]*reading, len(m.last))
	for _, s := range g.stats.all() {
		next[s] = m.last[s]
		if next[s] == nil {
			next[s] = new(reading)
		}
		change := next[s].advance(s, &sum)
		if exports := open[s]; len(exports) > 0 {
			v := next[s].describe(exports, change.load(span), span)
			total.Slowest, total.Queue = max(total.Slowest, v.Slowest), total.Queue+v.Queue
			volumes = append(volumes, v)
		}
	}
	m.at, m.last = now, next
	done := sum.load(span)
	done.Slowest, done.Queue = max(done.Slowest, total.Slowest), max(done.Queue, total.Queue)
	return done, volumes
}

// advance brings r up to date, and adds the change to sum.
func (r *reading) advance(s *exportStats, sum *reading) (change reading) {
	const read, write = backend.OpRead, backend.OpWrite
	counts := [4]uint64{s.requests[read].Load(), s.requests[write].Load(), s.bytes[read].Load(), s.bytes[write].Load()}
	micros := s.latencies.sum.Load() + s.latencies.held.Load()
	if counts == r.counts && micros == r.micros {
		return change
	}
	for i, n := range counts {
		change.counts[i], r.counts[i] = n-r.counts[i], n
		sum.counts[i] += change.counts[i]
	}
	for i := range r.buckets {
		n := s.latencies.buckets[i].Load()
		change.buckets[i], r.buckets[i] = n-r.buckets[i], n
		sum.buckets[i] += change.buckets[i]
	}
	change.micros, r.micros = micros-r.micros, micros
	sum.micros += change.micros
	return change
}

// describe returns a volume's load: that of its completed requests, plus the requests that still wait.
func (r *reading) describe(exports []*export, load Load, span time.Duration) VolumeLoad {
	v := VolumeLoad{Name: exports[0].name, Load: load, Clients: exports[0].stats.connections.Load()}
	var throttled time.Duration
	for _, e := range exports {
		throttled += e.volume().Throttled()
		_, longest := e.volume().Waiting()
		v.Slowest = max(v.Slowest, longest)
		if queued, oldest := e.volume().Queued(); oldest > span/2 {
			v.Queue = max(v.Queue, float64(queued))
		}
	}
	v.Throttled, r.throttled = throttled-r.throttled >= span/10, throttled
	return v
}

func (r *reading) load(span time.Duration) Load {
	rate := func(i int) float64 { return float64(r.counts[i]) / span.Seconds() }
	l := Load{Reads: rate(0), Writes: rate(1), ReadBytes: rate(2), WriteBytes: rate(3), Queue: float64(r.micros) / float64(span.Microseconds())}
	var all, seen uint64
	for _, n := range &r.buckets {
		all += n
	}
	for i := 0; seen < all; i++ {
		l.Slowest = bucketEnd(i)
		if 100*seen < 99*all {
			l.P99 = l.Slowest
		}
		seen += r.buckets[i]
	}
	return l
}
