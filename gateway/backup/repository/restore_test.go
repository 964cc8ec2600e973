package repository

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// silentSink counts writes, and answers none.
type silentSink struct{ writes atomic.Int64 }

func (s *silentSink) Write(ctx context.Context, _ []byte, _ int64) error {
	s.writes.Add(1)
	<-ctx.Done()
	return ctx.Err()
}

func (*silentSink) Flush(context.Context) error { return nil }

func TestRestoreKeepsTheSameWritesInFlightHoweverTheDataIsSpread(t *testing.T) {
	const want = spansAtOnce * framesAtOnce
	for _, together := range []int64{1, 2, 2 * framesAtOnce} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t, 0)
			r.repo.checkpointBytes = regionSize
			for frame := range int64(3 * want) {
				r.write(frame/together*regionSize+frame%together*frameSize, block)
			}
			m := must(r.repo.Manifest(t.Context(), r.backUp()))
			var to silentSink
			go func() { _, _ = r.repo.Restore(t.Context(), m, &to, false, r, RestorePoint{}) }()
			synctest.Wait()
			if to.writes.Load() != want {
				t.Errorf("with %d frames in each region, %d writes are in flight, want %d", together, to.writes.Load(), want)
			}
		})
	}
}
