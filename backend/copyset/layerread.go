package copyset

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// splitView returns the volume of an id, and the newest version that it shows.
func splitView(id backend.VolumeID) (volume backend.VolumeID, upTo uint32) {
	volume, snapshot := id.Split()
	return volume, cmp.Or(snapshot, present)
}

func isSnapshot(id backend.VolumeID) bool {
	_, version := id.Split()
	return version != 0
}

// checkAddress refuses operations that would get around the layers.
func checkAddress(op *backend.Op) error {
	if isLayer(op.Chunk.ID) {
		return fmt.Errorf("%w: the id of %v is reserved for layers", backend.ErrInvalid, op.Chunk.ID)
	}
	if isSnapshot(op.Volume) && op.Kind.Changes() {
		return fmt.Errorf("a snapshot is %w", backend.ErrReadOnly)
	}
	return nil
}

// epochFor returns the epoch that op must have. A snapshot has no owner: any epoch will do until it is
// removed, and none after that.
func (r *Replica) epochFor(op *backend.Op) backend.Epoch {
	volume, snapshot := op.Volume.Split()
	if snapshot == 0 {
		return r.volumes.epochOf(volume)
	}
	if v, _ := r.layers.versionsOf(volume); v.has(snapshot) {
		return op.Epoch
	}
	return deletedEpoch
}

// belowFloor says whether a repair has put blocks into a chunk, or one of its layers, that are newer
// than what is applied.
func (r *Replica) belowFloor(id backend.ChunkID) bool {
	if !r.reads.floored() {
		return false
	}
	applied := r.applied.Load()
	return r.reads.below(id, applied) ||
		slices.ContainsFunc(r.layers.shown(id), func(l layer) bool { return r.reads.below(layerID(id, l.version), applied) })
}

// eachPart calls do for the parts of the range of op, with the file that shows each. It returns errParked
// if a layer of s was removed meanwhile: a file that is gone reads as zeros.
func (r *Replica) eachPart(s stack, op *backend.Op, do func(file backend.ChunkRef, p part) error) (err error) {
	if len(s) > 0 && len(s[0].blocks) != mapWords(op.Chunk.Size) {
		return fmt.Errorf("%w: %v is not of %d bytes", backend.ErrInvalid, op.Chunk.ID, op.Chunk.Size)
	}
	_, upTo := splitView(op.Volume)
	for p := range s.parts(upTo, op.Off, op.Len) {
		if err = do(layerRef(op.Chunk, p.version), p); err != nil {
			break
		}
	}
	if r.belowFloor(op.Chunk.ID) {
		return errParked // now, as the floor of a layer does not count once it is removed
	}
	now := r.layers.shown(op.Chunk.ID)
	if len(s) > 0 && len(now) == len(s) && &now[0] == &s[0] { // a stack is never changed, but replaced
		return err
	}
	for _, l := range s {
		if _, stays := now.find(l.version); !stays {
			return errParked
		}
	}
	return err
}

// readLayers serves op from the layers of s, with q for each part. q has the outcome; after an error, it
// is the read that failed.
func (r *Replica) readLayers(s stack, op, q *backend.Op, read func(*backend.Op) error) {
	hole := true
	q.Err = r.eachPart(s, op, func(file backend.ChunkRef, p part) error {
		q.Chunk, q.Off, q.Len, q.Data = file, p.off, p.length, op.Data[p.off-op.Off:][:p.length]
		err := read(q)
		hole = hole && q.Hole
		return err
	})
	q.Hole = hole
}

// tryRead serves op with q if that needs no waiting.
func (r *Replica) tryRead(op, q *backend.Op) bool {
	s := r.layers.shown(op.Chunk.ID)
	if len(s) == 0 {
		return r.readHole(q) || r.store.Try(q) && q.Err == nil
	}
	r.readLayers(s, op, q, func(q *backend.Op) error {
		if !r.store.Try(q) {
			return errParked
		}
		return q.Err
	})
	return q.Err == nil
}

// extents appends the extents of the range of op.
func (r *Replica) extents(ctx context.Context, op *backend.Op, dst []backend.Extent) ([]backend.Extent, error) {
	if !r.chunks.shown(op.Chunk.ID) {
		return backend.AppendExtent(dst, op.Len, true), nil
	}
	volume, _ := op.Volume.Split()
	s := r.layers.shown(op.Chunk.ID)
	if len(s) == 0 {
		return r.fileExtents(ctx, volume, op.Chunk, op.Off, op.Len, dst)
	}
	err := r.eachPart(s, op, func(file backend.ChunkRef, p part) (err error) {
		dst, err = r.fileExtents(ctx, volume, file, p.off, p.length, dst)
		return err
	})
	return dst, err
}

// changes appends extents in whose holes the view of op has not changed since a version.
func (r *Replica) changes(op *backend.Op, since uint32, dst []backend.Extent) ([]backend.Extent, error) {
	volume, _ := op.Volume.Split()
	s := r.layers.shown(op.Chunk.ID)
	// After the stack was taken: the layers above a snapshot are merged only once it is gone.
	if v, _ := r.layers.versionsOf(volume); since != 0 && !v.has(since) {
		return dst, fmt.Errorf("%w: the snapshot to compare with was removed: %v", backend.ErrInvalid, volume.At(since))
	}
	if len(s) > 0 && !r.isChunkOf(&backend.Op{Volume: volume, Chunk: op.Chunk}) {
		return dst, fmt.Errorf("%w: %v is not of %v", backend.ErrInvalid, op.Chunk.ID, volume)
	}
	err := r.eachPart(s, op, func(_ backend.ChunkRef, p part) error {
		for then := range s.parts(since, p.off, p.length) { // after a revert, that may be the newer layer
			dst = backend.AppendExtent(dst, then.length, then.version == p.version)
		}
		return nil
	})
	return dst, err
}

// withLayers adds the layers of chunks.
func (r *Replica) withLayers(chunks []backend.ChunkRef) []backend.ChunkRef {
	files := slices.Clip(chunks)
	for _, ref := range chunks {
		for _, l := range r.layers.shown(ref.ID) {
			files = append(files, layerRef(ref, l.version))
		}
	}
	return files
}
