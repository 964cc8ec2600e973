package chunkserver

import (
	"math/bits"
	"sync/atomic"
	"time"
)

// latencySample is the sampling interval: one in so many operations is timed.
const latencySample = 4

const latencyClasses = 160

// latencies counts how long clients wait for their operations.
type latencies struct {
	classes [latencyClasses]atomic.Uint32
	next    atomic.Uint32
}

// begin returns when an operation began, zero for one that is not timed.
func (l *latencies) begin() (t time.Time) {
	if l.next.Add(1)%latencySample == 0 {
		t = time.Now()
	}
	return t
}

func (l *latencies) end(began time.Time) {
	if !began.IsZero() {
		l.classes[latencyClass(time.Since(began))].Add(1)
	}
}

// latencyClass returns the histogram bucket of a latency. There are four buckets for each doubling.
func latencyClass(d time.Duration) int {
	n := uint64(max(d, 4))
	octave := bits.Len64(n) - 3
	return min(4*octave+int(n>>octave&3), latencyClasses-1)
}

// latencyOf returns the upper bound of a bucket.
func latencyOf(class int) time.Duration {
	return time.Duration(5+class%4) << (class / 4)
}

// take returns the counts since the last call.
func (l *latencies) take() (h histogram) {
	for i := range l.classes {
		h[i] = float64(l.classes[i].Swap(0))
	}
	return h
}

// histogram has a count for each latency class. The counts can decay: see add.
type histogram [latencyClasses]float64

// add multiplies the counts by keep, and then adds those of more.
func (h *histogram) add(more *histogram, keep float64) {
	for i := range h {
		h[i] = keep*h[i] + more[i]
	}
}

func (h *histogram) count() (n float64) {
	for _, one := range h {
		n += one
	}
	return n
}

// p99 is the latency that one operation in a hundred exceeds.
func (h *histogram) p99() time.Duration {
	left := h.count() / 100
	for i := latencyClasses - 1; i >= 0; i-- {
		left -= h[i]
		if left < 0 {
			return latencyOf(i)
		}
	}
	return 0
}
