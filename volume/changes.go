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
	// anySegment says that the storage can compare any segment with the snapshot, so that segments is not needed.
	anySegment bool
}

// NewBaseline looks the snapshot VOLUME@SNAPSHOT up.
func NewBaseline(ctx context.Context, meta backend.Meta, name string) (*Baseline, error) {
	info, err := meta.Volume(ctx, name)
	if err != nil {
		return nil, err
	}
	return BaselineOf(ctx, meta, info)
}

// BaselineOf is NewBaseline for a snapshot that has been looked up, and need not have a name any more.
func BaselineOf(ctx context.Context, meta backend.Meta, info backend.VolumeInfo) (*Baseline, error) {
	if _, oneMachine := meta.(backend.Linker); oneMachine {
		return &Baseline{info: info, anySegment: true}, nil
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

// Changes is like Extents, but its holes are the ranges that have not changed since an older snapshot of the same
// volume. The other ranges were written or freed, in blocks of 4 KiB, possibly with the same data as before. Changes
// reads no data. It returns ErrInvalid if the snapshot was removed.
func (v *Volume) Changes(ctx context.Context, since *Baseline, off, length int64, maxExtents int, dst []backend.Extent) ([]backend.Extent, error) {
	if !since.info.ID.Precedes(v.id) {
		return dst, fmt.Errorf("%w: %q is no earlier snapshot of %q", backend.ErrInvalid, since.info.Name, v.name)
	}
	return v.changes(ctx, since, off, length, maxExtents, dst)
}

func (v *Volume) changes(ctx context.Context, since *Baseline, off, length int64, maxExtents int, dst []backend.Extent) ([]backend.Extent, error) {
	w := v.walker
	_, version := since.info.ID.Split()
	isOld := func(segment backend.SegmentIndex) bool { return since.anySegment || since.segments.get(segment) != nil }
	isNew := func(segment backend.SegmentIndex) bool { return !isOld(segment) }
	changed := w.lookAhead(backend.Survey{Changes: true, Since: version}, off, length, maxExtents, isOld)
	layered := w.lookAhead(backend.Survey{Changes: true}, off, length, maxExtents, isNew)
	allocated := w.lookAhead(backend.Survey{}, off, length, maxExtents, isNew)
	// No copyset knows the snapshot of an unwritten clone, so restored metadata may list it although it was removed.
	// The clone may since have been flattened and moved, which leaves no trace of the blocks that it has zeroed. In
	// that case every chunk counts as changed.
	untraced := w.replicated() && since.info.Source != 0 && since.segments.next(0) == nil && (v.clone == nil || v.clone.flat.Load())
	describe := w.byWholeChunks(off+length, func(p place, chunk backend.ChunkRef) ([]backend.Extent, error) {
		if isOld(p.Segment) {
			return w.wholeChanges(ctx, changed, p, chunk, version)
		}
		if untraced {
			return []backend.Extent{{Length: chunk.Size}}, nil
		}
		// The segment is newer than the snapshot, so its copyset may not know the snapshot. Everything in the chunk
		// counts as changed.
		inLayers, err := w.wholeChanges(ctx, layered, p, chunk, 0)
		if err != nil {
			return nil, err
		}
		withSpace, err := w.wholeExtents(ctx, allocated, p, chunk)
		return union(inLayers, withSpace), err
	})
	return w.walk(ctx, off, length, maxExtents, dst, w.skimming(off+length, version, describe))
}

// skimming wraps describe so that the walk skips, in one step, each segment that has not changed since a version. A
// large volume with few changes is thus compared quickly. The walk ends at end.
func (w *walker) skimming(end int64, since uint32, describe describer) describer {
	if w.traits.Skimmer == nil {
		return describe
	}
	last, size := int64(-1), w.geometry.SegmentSize
	return func(chunk *backend.ChunkRef, p place, room []backend.Extent) ([]backend.Extent, error) {
		if chunk != nil && int64(p.Segment) != last {
			last = int64(p.Segment)
			if !w.traits.Skimmer.MayHaveChanged(w.id, since, w.segments.get(p.Segment).Chunks) {
				return backend.AppendExtent(room, min(end-p.Off, size-p.Off%size), true), nil
			}
		}
		return describe(chunk, p, room)
	}
}

// wholeChanges is chunkChanges, but uses the walk's lookahead if that has the answer.
func (w *walker) wholeChanges(ctx context.Context, ahead *lookahead, p place, chunk backend.ChunkRef, since uint32) ([]backend.Extent, error) {
	if whole := ahead.get(ctx, p, chunk); whole != nil {
		return whole, nil
	}
	return w.chunkChanges(ctx, chunk, since)
}

// chunkChanges calls backend.Layers.Changes. On replicas it retries while there is no leader.
func (w *walker) chunkChanges(ctx context.Context, chunk backend.ChunkRef, since uint32) (changes []backend.Extent, err error) {
	layers := w.traits.Layers
	if layers == nil {
		return nil, fmt.Errorf("%w: this storage has no snapshots", backend.ErrNotSupported)
	}
	err = w.segments.askAbout(ctx, chunk, func(ctx context.Context, chunk backend.ChunkRef) (err error) {
		changes, err = layers.Changes(ctx, w.id, since, chunk)
		return err
	})
	return changes, err
}
