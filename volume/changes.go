package volume

import (
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// Baseline is a snapshot to compare with. It does not keep the snapshot from being removed.
type Baseline struct {
	info     backend.VolumeInfo
	segments segmentTable
}

// NewBaseline looks the snapshot VOLUME@SNAPSHOT up.
func NewBaseline(ctx context.Context, meta backend.Meta, name string) (*Baseline, error) {
	info, err := meta.Volume(ctx, name)
	if err != nil {
		return nil, err
	}
	segments, err := meta.Segments(ctx, info.ID)
	if err != nil {
		return nil, err
	}
	b := &Baseline{info: info}
	for i := range segments {
		b.segments.add(&segments[i])
	}
	return b, nil
}

// Changes is like Extents, but its holes are what has not changed since an older snapshot of the same volume.
// The rest was written or freed, in blocks of 4 KiB, perhaps with what was there before. It reads no data.
// ErrInvalid if the snapshot was removed.
func (v *Volume) Changes(ctx context.Context, since *Baseline, off, length int64, maxExtents int, dst []backend.Extent) ([]backend.Extent, error) {
	if !since.info.ID.Precedes(v.id) {
		return dst, fmt.Errorf("%w: %q is no earlier snapshot of %q", backend.ErrInvalid, since.info.Name, v.name)
	}
	return v.walker.walk(ctx, off, length, maxExtents, dst, v.walker.byWholeChunks(func(segment backend.SegmentIndex, chunk backend.ChunkRef) ([]backend.Extent, error) {
		return v.walker.changesSince(ctx, since, segment, chunk)
	}))
}

func (w *walker) changesSince(ctx context.Context, since *Baseline, segment backend.SegmentIndex, chunk backend.ChunkRef) ([]backend.Extent, error) {
	if since.segments.get(segment) != nil {
		_, version := since.info.ID.Split()
		return w.chunkChanges(ctx, chunk, version)
	}
	// The copyset of a newer segment may not know the snapshot. All that the chunk has is new.
	layered, err := w.chunkChanges(ctx, chunk, 0)
	if err != nil {
		return nil, err
	}
	allocated, err := w.chunkExtents(ctx, chunk, place{Len: chunk.Size}, nil)
	return union(layered, allocated), err
}

// chunkChanges is backend.Layers.Changes. On replicas it repeats that while there is no leader.
func (w *walker) chunkChanges(ctx context.Context, chunk backend.ChunkRef, since uint32) (changes []backend.Extent, err error) {
	layers := w.traits.Layers
	if layers == nil {
		return nil, fmt.Errorf("%w: this storage has no snapshots", backend.ErrNotSupported)
	}
	err = w.router.Retry(ctx, func() (err error) {
		changes, err = layers.Changes(ctx, w.id, since, chunk)
		return err
	})
	return changes, err
}
