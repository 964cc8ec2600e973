package mds

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// Segment implements backend.Meta. Recycled volumes still have segments.
func (m *MDS) Segment(ctx context.Context, id backend.VolumeID, index backend.SegmentIndex) (backend.Segment, error) {
	seg := backend.Segment{Index: index}
	if err := m.AwaitWitnesses(ctx); err != nil { // a segment that old metadata lack would read as zeros
		return backend.Segment{}, fmt.Errorf("segment %d of %s: %w", index, id, err)
	}
	err := m.db.View(ctx, func(tx store.Txn) (err error) {
		if m.servesSnapshot(id) {
			seg.Chunks, err = snapshotSegment(tx, id, index)
			return err
		}
		seg.Chunks, err = store.GetSegment(tx, store.SegmentID{Volume: id, Index: index})
		if err != nil || seg.Chunks != nil {
			return err
		}
		v, err := getOpenVolume(tx, id, backend.ErrStaleEpoch) // ErrNotFound would mean a hole
		switch {
		case err != nil:
			return err
		case v.Restored:
			return fmt.Errorf("%w: the metadata were restored, and no gateway has confirmed since then that it has the volume", backend.ErrStaleEpoch)
		}
		if err := checkPartial(tx, v); err != nil {
			return err
		}
		return fmt.Errorf("%w: not allocated", backend.ErrNotFound)
	})
	if err != nil {
		return backend.Segment{}, fmt.Errorf("segment %d of %s: %w", index, id, err)
	}
	return seg, nil
}

// AllocateSegment implements backend.Meta.
func (m *MDS) AllocateSegment(ctx context.Context, id backend.VolumeID, epoch backend.Epoch, index backend.SegmentIndex) (backend.Segment, error) {
	return m.allocateSegment(ctx, id, epoch, index, "")
}

// allocateSegment is AllocateSegment for a gateway on the machine with the identity writer, which is "" if unknown.
func (m *MDS) allocateSegment(ctx context.Context, id backend.VolumeID, epoch backend.Epoch, index backend.SegmentIndex, writer string) (backend.Segment, error) {
	seg := backend.Segment{Index: index}
	// Most calls find the segment allocated, and need no Update.
	err := m.db.View(ctx, func(tx store.Txn) (err error) {
		_, seg.Chunks, err = allocatable(tx, id, epoch, index)
		return err
	})
	if err == nil {
		m.renewals.opens.see(openKey{id, epoch})
	}
	if err == nil && seg.Chunks == nil {
		err = m.AwaitWitnesses(ctx)
	}
	if err == nil && seg.Chunks == nil {
		err = m.db.Update(ctx, func(tx store.Txn) error {
			v, chunks, err := allocatable(tx, id, epoch, index)
			if err == nil && chunks == nil {
				chunks, err = m.allocate(tx, v, index, writer)
				if err == nil {
					err = store.PutSegment(tx, store.SegmentID{Volume: id, Index: index}, chunks)
				}
			}
			seg.Chunks = chunks
			return err
		})
	}
	if err != nil {
		return backend.Segment{}, fmt.Errorf("allocate segment %d of %s: %w", index, id, err)
	}
	return seg, nil
}

// allocatable checks that an opener may allocate a segment, and returns its chunks, nil if it
// is not allocated yet.
func allocatable(tx store.Txn, id backend.VolumeID, epoch backend.Epoch, index backend.SegmentIndex) (*store.Volume, []backend.ChunkRef, error) {
	v, err := getOpenVolume(tx, id, backend.ErrUnreachable)
	if err != nil {
		return nil, nil, err
	}
	if err := checkEpoch(v, epoch); err != nil {
		return nil, nil, err
	}
	if int64(index) >= v.Segments() {
		return nil, nil, fmt.Errorf("%w: the volume of %d bytes ends with segment %d", backend.ErrInvalid, v.Size, v.Segments()-1)
	}
	chunks, err := store.GetSegment(tx, store.SegmentID{Volume: id, Index: index})
	if err == nil && chunks == nil {
		err = checkPartial(tx, v)
	}
	return v, chunks, err
}

// onlyCopyset is the copyset of one machine.
const onlyCopyset = 1

// allocate creates the chunks of a new segment. In a volume that moves, they go to the old pool if the neighbouring
// segment is still there, so that clients do not depend on the new pool while it is filled. If the old pool is full,
// they go to the new one.
func (m *MDS) allocate(tx store.Txn, v *store.Volume, index backend.SegmentIndex, writer string) ([]backend.ChunkRef, error) {
	var near [1]backend.CopysetID
	if from := backend.PoolKey(v.MovingFrom); v.MovingFrom != "" && copysetsNear(tx, v.ID, index, near[:]) == nil && m.IsIn(from, []backend.ChunkRef{{Copyset: near[0]}}) {
		staying := *v
		staying.Pool = from
		if chunks, err := m.newChunksFor(tx, &staying, index, writer); !errors.Is(err, backend.ErrNoSpace) {
			return chunks, err
		}
	}
	return m.newChunksFor(tx, v, index, writer)
}

// newChunks makes the chunks of a segment.
func (m *MDS) newChunks(tx store.Txn, v *store.Volume, index backend.SegmentIndex) ([]backend.ChunkRef, error) {
	return m.newChunksFor(tx, v, index, "")
}

// newChunksFor is newChunks for a gateway on the machine with the identity writer.
func (m *MDS) newChunksFor(tx store.Txn, v *store.Volume, index backend.SegmentIndex, writer string) ([]backend.ChunkRef, error) {
	n := v.Geometry.ChunksPerSegment()
	first, err := store.ChunkIDs.Take(tx, uint64(n))
	if err != nil {
		return nil, err
	}
	copysets := make([]backend.CopysetID, n)
	if m.Cluster == nil {
		copysets = slices.Repeat([]backend.CopysetID{onlyCopyset}, n)
	} else if err := copysetsNear(tx, v.ID, index, copysets); err != nil {
		return nil, err
	} else if err := m.PlaceChunksIn(tx, v.Pool, v.ID, writer, copysets); err != nil {
		return nil, err
	}
	chunks := make([]backend.ChunkRef, n)
	for i := range chunks {
		chunks[i] = backend.ChunkRef{ID: backend.ChunkID(first + uint64(i)), Copyset: copysets[i], Size: v.Geometry.ChunkSize}
	}
	return chunks, nil
}

// copysetsNear fills near with the copysets of another segment of the volume, if it has one: the segment before index,
// or else the next one, or else the first.
func copysetsNear(tx store.Txn, id backend.VolumeID, index backend.SegmentIndex, near []backend.CopysetID) error {
	for _, from := range []backend.SegmentIndex{max(index, 1) - 1, 0} {
		err := store.ScanSegments(tx, store.SegmentID{Volume: id, Index: from}, func(at store.SegmentID, chunks []backend.ChunkRef) (bool, error) {
			for i := 0; at.Volume == id && i < min(len(near), len(chunks)); i++ {
				near[i] = chunks[i].Copyset
			}
			return false, nil
		})
		if err != nil || near[0] != 0 {
			return err
		}
	}
	return nil
}

// Segments implements backend.Meta.
func (m *MDS) Segments(ctx context.Context, id backend.VolumeID) (segments []backend.Segment, err error) {
	err = m.eachPage(ctx, id, func(page []backend.Segment) error {
		segments = append(segments, page...)
		return nil
	})
	return segments, err
}

// eachPage calls fn for all segments of a volume, page by page.
func (m *MDS) eachPage(ctx context.Context, id backend.VolumeID, fn func([]backend.Segment) error) error {
	from := backend.SegmentIndex(0)
	for {
		page, more, err := m.SegmentsFrom(ctx, id, from)
		if err != nil {
			return err
		}
		if err := fn(page); err != nil || !more {
			return err
		}
		from = page[len(page)-1].Index + 1
	}
}

// segmentPageChunks is about how many chunks SegmentsFrom lists: below 2 MiB on the wire, and
// few enough that the transaction pins its pages only briefly.
const segmentPageChunks = 64 << 10

// SegmentsFrom implements backend.Meta.
func (m *MDS) SegmentsFrom(ctx context.Context, id backend.VolumeID, from backend.SegmentIndex) (segments []backend.Segment, more bool, err error) {
	if m.servesSnapshot(id) {
		return m.snapshotSegments(ctx, id, from)
	}
	err = m.db.View(ctx, func(tx store.Txn) error {
		if _, err := store.GetVolume(tx, id); err != nil {
			return err
		}
		listed := 0
		return store.ScanSegments(tx, store.SegmentID{Volume: id, Index: from}, func(at store.SegmentID, chunks []backend.ChunkRef) (bool, error) {
			if at.Volume != id {
				return false, nil
			}
			more = listed >= segmentPageChunks
			if more {
				return false, nil
			}
			segments = append(segments, backend.Segment{Index: at.Index, Chunks: chunks})
			listed += len(chunks)
			return true, nil
		})
	})
	if err != nil {
		return nil, false, fmt.Errorf("segments of %s: %w", id, err)
	}
	return segments, more, nil
}

// EachChunk calls fn for every chunk of every volume, recycled ones included. Chunks that are
// allocated or deleted meanwhile may be left out. fn must not call the MDS.
func (m *MDS) EachChunk(ctx context.Context, fn func(backend.ChunkRef)) error {
	var from store.SegmentID
	for more := true; more; {
		more = false
		err := m.db.View(ctx, func(tx store.Txn) error {
			listed := 0
			return store.ScanSegments(tx, from, func(id store.SegmentID, chunks []backend.ChunkRef) (bool, error) {
				more = listed >= segmentPageChunks
				if more {
					from = id
					return false, nil
				}
				for _, c := range chunks {
					fn(c)
				}
				listed += len(chunks)
				return true, nil
			})
		})
		if err != nil {
			return fmt.Errorf("list all chunks: %w", err)
		}
	}
	return nil
}

// LastChunkID returns the highest chunk id that was issued.
func (m *MDS) LastChunkID(ctx context.Context) (backend.ChunkID, error) {
	return m.lastChunkID(ctx, store.ChunkIDs)
}

// SkippedChunkIDs returns the id up to which chunks may exist that these metadata do not know, or 0 if they know all.
func (m *MDS) SkippedChunkIDs(ctx context.Context) (backend.ChunkID, error) {
	return m.lastChunkID(ctx, store.SkippedChunkIDs)
}

func (m *MDS) lastChunkID(ctx context.Context, counter store.Counter) (last backend.ChunkID, err error) {
	n, err := store.Read(ctx, m.db, counter.Last)
	return backend.ChunkID(n), err
}

// SkipChunkIDs ensures that no id up to last is issued, for callers that have found chunks with such ids.
// SkippedChunkIDs returns last from then on.
func (m *MDS) SkipChunkIDs(ctx context.Context, last backend.ChunkID) error {
	err := m.db.Update(ctx, func(tx store.Txn) error {
		known, err := store.ChunkIDs.Last(tx)
		if err != nil || uint64(last) <= known {
			return err
		}
		if err := store.SkippedChunkIDs.Skip(tx, uint64(last)); err != nil {
			return err
		}
		return store.ChunkIDs.Skip(tx, uint64(last))
	})
	if err != nil {
		return fmt.Errorf("skip chunk ids up to %d: %w", uint64(last), err)
	}
	return nil
}
