package chunkserver

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset"
)

// BenchmarkScrubCost measures what clients feel while all three servers scrub, on the real disk. The pace is that of
// a weekly scrub of anything up to 300 GiB. Clients use one chunk; the others are not in the page cache. Each round has
// half a second of each pass of a scrub, and two halves without, in random order: so all see the same machine, and
// the second quiet one shows the noise. Try -benchtime 30x.
func BenchmarkScrubCost(b *testing.B) {
	const chunks, chunkBytes, piece = 4, 16 << 20, 256 << 10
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
	dropFromCache(b, c.dir+"/*/chunks/0[1-3]/*")
	var phase atomic.Int32
	var scrubs sync.WaitGroup
	b.Cleanup(scrubs.Wait)
	for _, s := range c.servers {
		scrubs.Go(func() { scrubDuring(b.Context(), s, s.replicas.get(1).Scrub, &phase, phaseRead) })
		if s.replicas.get(1).Status().Leader == s.ID() {
			scrubs.Go(func() { scrubDuring(b.Context(), s, s.replicas.get(1).Compare, &phase, phaseCompare) })
		}
	}
	var took [phases][]time.Duration
	kinds := []backend.OpKind{backend.OpRead, backend.OpWrite}
	for b.Loop() {
		for _, p := range rand.Perm(phases) {
			phase.Store(int32(p))
			for end := time.Now().Add(time.Second / 2); time.Now().Before(end); time.Sleep(time.Millisecond) {
				took[p] = append(took[p], do(kinds[len(took[p])%2], (chunks-1)*chunkBytes+rand.Int64N(chunkBytes/4096)*4096, 4096))
			}
		}
	}
	p99 := func(all []time.Duration) float64 {
		slices.Sort(all)
		return all[len(all)*99/100].Seconds() * 1000
	}
	quiet := p99(slices.Concat(took[phaseQuiet], took[phaseNoise]))
	b.ReportMetric(quiet, "p99-ms-quiet")
	b.ReportMetric(p99(took[phaseRead])/quiet, "p99-ratio-read")
	b.ReportMetric(p99(took[phaseCompare])/quiet, "p99-ratio-compare")
	b.ReportMetric(p99(took[phaseNoise])/p99(took[phaseQuiet]), "p99-ratio-noise")
	b.ReportMetric(float64(len(took[phaseRead])), "requests")
}

const (
	phaseQuiet = iota
	phaseNoise
	phaseRead
	phaseCompare
	phases
)

// scrubDuring repeats a pass until ctx ends. Outside of its phase, it uses up its pace and does nothing.
func scrubDuring(ctx context.Context, s *Server, pass scrubPass, phase *atomic.Int32, its int32) {
	_, _ = s.scrubs.paced(1, func(_ context.Context, pace func(int64) error) (result copyset.ScrubResult, err error) {
		for err == nil {
			result, err = pass(ctx, func(bytes int64) error {
				for {
					if err := cmp.Or(pace(bytes), ctx.Err()); err != nil || phase.Load() == its {
						return err
					}
				}
			})
		}
		return result, err
	})
}

func dropFromCache(b *testing.B, pattern string) {
	paths, _ := filepath.Glob(pattern)
	for _, path := range paths {
		f, err := os.Open(path)
		if err == nil {
			err = errors.Join(f.Sync(), unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED), f.Close())
		}
		if err != nil {
			b.Fatal(err)
		}
	}
}
