package volume

import (
	"context"
	"errors"
	"math"

	"github.com/opencurve/curve-nbd/backend"
)

// Extents appends the allocation of [off, off+length) to dst. The extents follow each other from
// off on. They end before length if there would be more than maxExtents. For a positive length
// there is at least one.
func (v *Volume) Extents(ctx context.Context, off, length int64, maxExtents int, dst []backend.Extent) ([]backend.Extent, error) {
	c := v.clone
	if !c.enter() {
		return v.walker.ownExtents(ctx, off, length, maxExtents, dst)
	}
	defer c.exit()
	if v.canLose() { // the source does not know who owns the clone
		if err := v.ProveOwner(ctx); err != nil {
			return dst, err
		}
	}
	// The chunks of a stripe together, or each of its units would be asked for. The span grows like a lookahead.
	group := groupSize(v.geometry)
	next := group
	return v.walker.walk(ctx, off, length, maxExtents, dst, func(chunk *backend.ChunkRef, p place, _ []backend.Extent) ([]backend.Extent, error) {
		if chunk == nil {
			return c.sourceExtents(ctx, p.Off, p.Len, maxExtents)
		}
		span := next
		next = max(group, min(aheadGrowth*span, firstAhead*v.geometry.ChunkSize))
		return c.extents(ctx, p.Off, min(off+length-p.Off, span-p.Off%group))
	})
}

// walker lists extents of the volume's own chunks: which blocks have space, or have changed since a snapshot
// (changes.go). It reports a hole only with a proof of ownership, and retries while a copyset has no leader.
type walker struct {
	*common
	gate       *gate
	segments   *segmentMap
	attributes *attributes
	lease      *lease
}

// ownExtents is Extents without a source.
func (w *walker) ownExtents(ctx context.Context, off, length int64, maxExtents int, dst []backend.Extent) ([]backend.Extent, error) {
	ahead := w.lookAhead(backend.Survey{}, off, length, maxExtents, nil)
	if g := w.geometry; g.Striped() && (w.replicated() && length > g.StripeUnit*g.StripeCount || length >= groupSize(g) && maxExtents > 1) {
		return w.walk(ctx, off, length, maxExtents, dst, w.byWholeChunks(off+length, func(p place, chunk backend.ChunkRef) ([]backend.Extent, error) {
			return w.wholeExtents(ctx, ahead, p, chunk)
		}))
	}
	return w.walk(ctx, off, length, maxExtents, dst, func(chunk *backend.ChunkRef, p place, room []backend.Extent) ([]backend.Extent, error) {
		if chunk == nil {
			return backend.AppendExtent(room, p.Len, true), nil
		}
		if whole := ahead.get(ctx, p, *chunk); whole != nil {
			return extentsWithin(whole, p.ChunkOff, p.ChunkOff+p.Len), nil
		}
		return w.chunkExtents(ctx, *chunk, p, room)
	})
}

// wholeExtents returns the extents of the whole chunk at a place.
func (w *walker) wholeExtents(ctx context.Context, ahead *lookahead, p place, chunk backend.ChunkRef) ([]backend.Extent, error) {
	if whole := ahead.get(ctx, p, chunk); whole != nil {
		return whole, nil
	}
	return w.chunkExtents(ctx, chunk, place{Len: chunk.Size}, nil)
}

// describer returns extents that begin where a place does. Without a chunk, the place is a run of segments
// that are not allocated. room is a buffer that it may use.
type describer func(chunk *backend.ChunkRef, p place, room []backend.Extent) ([]backend.Extent, error)

// byWholeChunks asks once for each chunk, though a striped volume comes back to it again and again. It describes
// in one step the chunks of a stripe that are all holes, or all data. The walk ends at end.
func (w *walker) byWholeChunks(end int64, ask func(place, backend.ChunkRef) ([]backend.Extent, error)) describer {
	group, current := groupSize(w.geometry), int64(-1)
	known := make([][]backend.Extent, max(1, w.geometry.StripeCount)) // of the current group
	uniform := 0                                                      // how many of them are one extent like the first
	var first backend.Extent
	return func(chunk *backend.ChunkRef, p place, room []backend.Extent) (_ []backend.Extent, err error) {
		if chunk == nil {
			return backend.AppendExtent(room, p.Len, true), nil
		}
		if p.Off/group != current {
			current, uniform = p.Off/group, 0
			clear(known)
		}
		i := p.Chunk % len(known)
		if known[i] == nil {
			if known[i], err = ask(p, *chunk); err != nil {
				return nil, err
			}
			if len(known[i]) == 1 && (uniform == 0 || known[i][0] == first) {
				first, uniform = known[i][0], uniform+1
			}
		}
		if uniform == len(known) {
			return backend.AppendExtent(room, min(end-p.Off, group-p.Off%group), first.Hole), nil
		}
		return extentsWithin(known[i], p.ChunkOff, p.ChunkOff+p.Len), nil
	}
}

// walk puts extents together, place by place, as Extents describes it.
func (w *walker) walk(ctx context.Context, off, length int64, maxExtents int, dst []backend.Extent, describe describer) ([]backend.Extent, error) {
	if !w.gate.enter() {
		return dst, backend.ErrClosed
	}
	defer w.gate.exit()
	if err := w.attributes.checkRange(off, length); err != nil {
		return dst, err
	}
	if err := w.lease.awaitClaim(ctx); err != nil {
		return dst, err
	}
	// Segments below knownTo that are not in the table are holes.
	knownTo := int64(0)
	if w.knowsHoles() && !w.canLose() {
		knownTo = math.MaxInt64
	}
	for end := off + length; off < end; {
		p := locate(w.geometry, off, end)
		if w.segments.get(p.Segment) == nil && int64(p.Segment) >= knownTo {
			var err error
			if knownTo, err = w.findHoles(ctx, p.Segment); err != nil {
				return dst, err
			}
		}
		var chunk *backend.ChunkRef
		if segment := w.segments.get(p.Segment); segment != nil {
			chunk = &segment.Chunks[p.Chunk]
		} else if knownTo <= (end-1)/w.geometry.SegmentSize {
			p.Len = w.segments.holeEnd(p.Segment, knownTo*w.geometry.SegmentSize) - off
		} else {
			p.Len = w.segments.holeEnd(p.Segment, end) - off
		}
		// Use the rest of dst as a buffer, so that a caller who reuses dst saves an allocation.
		runs, err := describe(chunk, p, dst[len(dst):])
		if err != nil {
			return dst, err
		}
		for _, e := range runs {
			dst, off = backend.AppendExtent(dst, e.Length, e.Hole), off+e.Length
		}
		if len(dst) > maxExtents {
			return dst[:max(1, maxExtents)], nil
		}
	}
	return dst, nil
}

// findHoles asks the cluster which segments are holes, from an index on. Below the index that it
// returns, every segment that is not in the table is a hole.
func (w *walker) findHoles(ctx context.Context, from backend.SegmentIndex) (to int64, err error) {
	if w.partial {
		err := w.retryMeta(func() bool { return ctx.Err() == nil }, func() error {
			_, err := w.segments.lookUp(ctx, question{topicSegment, from})
			return err
		})
		return int64(from) + 1, err
	}
	if !w.follows {
		return math.MaxInt64, w.lease.prove(ctx)
	}
	// An MDS may be restored, and be told what it lacks, before or after it lists the segments.
	if err := w.checkKnown(ctx, from); err != nil {
		return 0, err
	}
	segments, more, err := w.meta.SegmentsFrom(ctx, w.id, from)
	if err == nil {
		err = w.checkKnown(ctx, from)
	}
	if err == nil {
		err = w.segments.checkLayout(ctx)
	}
	if err != nil {
		return 0, err
	}
	for i := range segments {
		w.segments.addSegment(&segments[i])
	}
	if more && len(segments) > 0 {
		return int64(segments[len(segments)-1].Index) + 1, err
	}
	return math.MaxInt64, err
}

// checkKnown returns ErrStaleEpoch if Meta may lack segments that the owner has.
func (w *walker) checkKnown(ctx context.Context, hole backend.SegmentIndex) error {
	_, err := w.meta.Segment(ctx, w.id, hole)
	if errors.Is(err, backend.ErrNotFound) {
		return nil
	}
	return err
}

// chunkExtents asks the backend for the extents of one place. On replicas it repeats that while
// there is no leader.
func (w *walker) chunkExtents(ctx context.Context, chunk backend.ChunkRef, p place, dst []backend.Extent) ([]backend.Extent, error) {
	err := w.segments.askAbout(ctx, chunk, func(ctx context.Context, chunk backend.ChunkRef) (err error) {
		dst, err = w.chunks.Extents(ctx, w.id, chunk, p.ChunkOff, p.Len, dst[:0])
		return err
	})
	return dst, err
}
