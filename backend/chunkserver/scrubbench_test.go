package chunkserver

import (
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// BenchmarkScrubCost measures what clients feel while all three servers scrub, on the real disk. The pace is that of
// a weekly scrub of anything up to 300 GiB. Each round has 16 s with scrubs and as long without, so that both see the
// same machine; try -benchtime 10x. The chunks are in the page cache.
func BenchmarkScrubCost(b *testing.B) {
	const chunks, chunkBytes, piece = 1, 16 << 20, 256 << 10
	c := startClusterIn(b, b.TempDir(), 3, 1, func(_ int, o *Options) { o.Log.SegmentBytes, o.ReportEvery = 0, 0 })
	r := c.dial()
	do := func(kind backend.OpKind, off, length int64) time.Duration {
		op := r.op(kind, 1, backend.ChunkID(1+off/chunkBytes), off%chunkBytes, length)
		op.Chunk.Size, op.Data[0] = chunkBytes, 1
		began := time.Now()
		r.do(op)
		return time.Since(began)
	}
	for off := int64(0); off < chunks*chunkBytes; off += piece {
		do(backend.OpWrite, off, piece)
	}
	work := func(took []time.Duration, goOn func() bool) []time.Duration {
		for kinds := []backend.OpKind{backend.OpRead, backend.OpWrite}; goOn(); time.Sleep(time.Millisecond) {
			took = append(took, do(kinds[len(took)%2], rand.Int64N(chunks*chunkBytes/4096)*4096, 4096))
		}
		return took
	}
	var with, without []time.Duration
	for b.Loop() {
		var scrubs sync.WaitGroup
		var done atomic.Int64
		began := time.Now()
		for _, s := range c.servers {
			scrubs.Go(func() { s.scrub(1, map[backend.CopysetID]bool{}); done.Add(1) })
		}
		with = work(with, func() bool { return done.Load() < 3 })
		scrubs.Wait()
		end := time.Now().Add(time.Since(began))
		without = work(without, func() bool { return time.Now().Before(end) })
	}
	p99 := func(all []time.Duration) float64 {
		slices.Sort(all)
		return all[len(all)*99/100].Seconds() * 1000
	}
	b.ReportMetric(p99(without), "p99-ms-quiet")
	b.ReportMetric(p99(with), "p99-ms-scrub")
	b.ReportMetric(p99(with)/p99(without), "p99-ratio")
	b.ReportMetric(float64(len(with)), "requests")
}
