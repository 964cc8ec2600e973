package volume_test

import (
	"bytes"
	"context"
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/volume"
)

// surveyed counts the questions about extents. Each survey answers for a part of its chunks only.
type surveyed struct {
	backend.Chunks
	calls int
}

func (s *surveyed) Extents(ctx context.Context, id backend.VolumeID, chunk backend.ChunkRef, off, length int64, dst []backend.Extent) ([]backend.Extent, error) {
	s.calls++
	return s.Chunks.Extents(ctx, id, chunk, off, length, dst)
}

func (s *surveyed) Survey(ctx context.Context, q backend.Survey, chunks []backend.ChunkRef) map[backend.ChunkID][]backend.Extent {
	s.calls++
	found := map[backend.ChunkID][]backend.Extent{chunks[0].ID: nil}
	for _, chunk := range chunks[1:min(len(chunks), 1000)] {
		found[chunk.ID], _ = s.Chunks.Extents(ctx, q.View, chunk, 0, chunk.Size, nil)
	}
	return found
}

type requestsDone chan error

func (c requestsDone) RequestDone(r *volume.Request) { c <- r.Err }

func TestThinVolumeIsDescribedInFewCalls(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, stripes := range []int64{0, 4} {
		b, err := embedded.OpenMemory(embedded.Options{})
		check(err)
		defer b.Close()
		g := backend.Geometry{BlockSize: 4096, ChunkSize: 16 << 20, SegmentSize: 1 << 30, StripeCount: stripes, StripeUnit: stripes << 18}
		_, err = b.Meta().CreateVolume(t.Context(), backend.VolumeSpec{Name: "v", Size: 40 << 30, Geometry: g})
		check(err)
		chunks := &surveyed{Chunks: b.Chunks()}
		v, err := volume.Open(t.Context(), b.Meta(), chunks, "v", volume.Options{Owner: "test"})
		check(err)
		defer v.Close(t.Context())
		var want []backend.Extent
		for i := range int64(40) {
			at, done := i*21<<20, make(requestsDone, 1)
			v.Submit(&volume.Request{Op: backend.OpWrite, Off: i<<30 + at, Len: 1 << 20, Data: bytes.Repeat([]byte{1}, 1<<20), Done: done})
			check(<-done)
			want = backend.AppendExtent(backend.AppendExtent(backend.AppendExtent(want, at, true), 1<<20, false), 1023<<20-at, true)
		}
		got, err := v.Extents(t.Context(), 0, v.Size(), 1000, nil)
		if err != nil || !slices.Equal(got, want) || chunks.calls > 10 {
			t.Errorf("%d stripes: %d calls for 2560 chunks gave %v, %v", stripes, chunks.calls, got, err)
		}
	}
}
