package copyset

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
)

// belowFloor says whether a repair has put blocks into a chunk, or one of its layers, that are newer
// than what is applied.
func (r *reader) belowFloor(id backend.ChunkID) bool {
	if !r.gate.floored() {
		return false
	}
	applied := r.applied.Load()
	return r.gate.below(id, applied) ||
		slices.ContainsFunc(r.state.Layers.Shown(id), func(l state.Layer) bool { return r.gate.below(state.LayerID(id, l.Version), applied) })
}

// eachPart calls do for the parts of the range of op, with the file that shows each. It returns errParked
// if a layer of s was removed meanwhile: a file that is gone reads as zeros.
func (r *reader) eachPart(s state.Stack, op *backend.Op, do func(file backend.ChunkRef, p state.Part) error) (err error) {
	if len(s) > 0 && len(s[0].Blocks) != state.MapWords(op.Chunk.Size) {
		return fmt.Errorf("%w: %v is not of %d bytes", backend.ErrInvalid, op.Chunk.ID, op.Chunk.Size)
	}
	_, upTo := state.SplitView(op.Volume)
	for p := range s.Parts(upTo, op.Off, op.Len) {
		if err = do(state.LayerRef(op.Chunk, p.Version), p); err != nil {
			break
		}
	}
	return r.unlessMoved(s, op, err)
}

// unlessMoved validates a read from the layers of s. It returns errParked if one of these layers was removed or
// repaired meanwhile, and otherwise err, the outcome of the read.
func (r *reader) unlessMoved(s state.Stack, op *backend.Op, err error) error {
	if r.belowFloor(op.Chunk.ID) {
		return errParked // check this first: the floor of a removed layer is no longer seen
	}
	now := r.state.Layers.Shown(op.Chunk.ID)
	if len(s) > 0 && len(now) == len(s) && &now[0] == &s[0] { // a stack is never changed, but replaced
		return err
	}
	for _, l := range s {
		if _, stays := now.Find(l.Version); !stays {
			return errParked
		}
	}
	return err
}

// readLayers serves op from the layers of s, and reuses q for the read of each part. q gets the outcome; after an
// error, q describes the part that failed.
func (r *reader) readLayers(s state.Stack, op, q *backend.Op, read func(*backend.Op) error) {
	hole := true
	q.Err = r.eachPart(s, op, func(file backend.ChunkRef, p state.Part) error {
		q.Chunk, q.Off, q.Len, q.Data = file, p.Off, p.Length, op.Data[p.Off-op.Off:][:p.Length]
		err := read(q)
		hole = hole && q.Hole
		return err
	})
	q.Hole = hole
}

// gatherLayers serves a large read from all layers at once, and reports whether it has. q then has the outcome.
func (r *reader) gatherLayers(s state.Stack, op, q *backend.Op, wait bool) (done bool) {
	var parts []chunkstore.Part
	err := r.eachPart(s, op, func(file backend.ChunkRef, p state.Part) error {
		parts = append(parts, chunkstore.Part{File: file, Off: p.Off, Data: op.Data[p.Off-op.Off:][:p.Length]})
		return nil
	})
	if err == nil {
		q.Hole, done = r.store.Gather(q.Volume, parts, wait)
	}
	return done && r.unlessMoved(s, op, nil) == nil
}

// tryRead serves op with q if that needs no waiting.
func (r *reader) tryRead(op, q *backend.Op) bool {
	s := r.state.Layers.Shown(op.Chunk.ID)
	if len(s) == 0 {
		return r.readHole(q) || r.store.Try(q) && q.Err == nil
	}
	if chunkstore.Gathers(op.Off, op.Len) {
		return r.gatherLayers(s, op, q, false)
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
func (r *reader) extents(ctx context.Context, op *backend.Op, dst []backend.Extent) ([]backend.Extent, error) {
	if !r.state.Chunks.Shown(op.Chunk.ID) {
		return backend.AppendExtent(dst, op.Len, true), nil
	}
	volume, _ := op.Volume.Split()
	s := r.state.Layers.Shown(op.Chunk.ID)
	if len(s) == 0 {
		return r.fileExtents(ctx, volume, op.Chunk, op.Off, op.Len, dst)
	}
	err := r.eachPart(s, op, func(file backend.ChunkRef, p state.Part) (err error) {
		dst, err = r.fileExtents(ctx, volume, file, p.Off, p.Length, dst)
		return err
	})
	return dst, err
}

// changes appends extents for the range of op. A hole among them is a range in which the view op.Volume has not changed
// since the version since.
func (r *reader) changes(op *backend.Op, since uint32, dst []backend.Extent) ([]backend.Extent, error) {
	volume, _ := op.Volume.Split()
	s := r.state.Layers.Shown(op.Chunk.ID)
	// Check this after taking the stack: the layers above a snapshot are merged only once the snapshot is gone.
	if v, _ := r.state.Layers.VersionsOf(volume); since != 0 && !v.Has(since) {
		return dst, fmt.Errorf("%w: the snapshot to compare with was removed: %v", backend.ErrInvalid, volume.At(since))
	}
	if len(s) > 0 && !r.state.IsChunkOf(&backend.Op{Volume: volume, Chunk: op.Chunk}) {
		return dst, fmt.Errorf("%w: %v is not of %v", backend.ErrInvalid, op.Chunk.ID, volume)
	}
	err := r.eachPart(s, op, func(_ backend.ChunkRef, p state.Part) error {
		for then := range s.Parts(since, p.Off, p.Length) { // after a revert, that may be the newer layer
			dst = backend.AppendExtent(dst, then.Length, then.Version == p.Version)
		}
		return nil
	})
	return dst, err
}

// fileExtents appends the extents of a chunk or layer. If it had to repair the file, it returns
// errParked instead.
func (r *reader) fileExtents(ctx context.Context, vol backend.VolumeID, file backend.ChunkRef, off, length int64, dst []backend.Extent) ([]backend.Extent, error) {
	dst, err := r.store.Extents(ctx, vol, file, off, length, dst)
	if repairable(err) {
		err = r.repairs.repairNow(ctx, &repairJob{ref: file, vol: vol})
		if lost, some := errors.AsType[*lostError](err); err == nil || some && !lost.whole {
			return dst, errParked
		}
	}
	return dst, err
}

// checkedExtents calls find under the same checks as a read of probe, and retries while such a read would be parked.
func (r *reader) checkedExtents(ctx context.Context, probe backend.Op, dst []backend.Extent,
	find func(context.Context, *backend.Op, []backend.Extent) ([]backend.Extent, error),
) ([]backend.Extent, error) {
	if err := cmp.Or(probe.Chunk.CheckRange(probe.Off, probe.Len), state.CheckAddress(&probe)); err != nil {
		return dst, err
	}
	kept := len(dst)
	for {
		l := r.lead.Load()
		if l == nil {
			return dst[:kept], r.notLeader()
		}
		redo := r.gate.redo.Load()
		probe.Epoch = r.state.Volumes.EpochOf(probe.Volume)
		if probe.Epoch >= backend.PurgedEpoch { // The volume's deleted chunks would look like holes.
			return dst[:kept], r.state.StaleEpoch(probe.Volume, 0)
		}
		err := r.readable(&probe, l, redo)
		if err == nil {
			dst, err = find(ctx, &probe, dst[:kept])
		}
		if err == nil {
			err = r.readable(&probe, l, redo)
		}
		switch {
		case err == nil:
			return dst, nil
		case !errors.Is(err, errParked) && (state.IsSnapshot(probe.Volume) || r.state.IsFenced(probe.Chunk.ID) || !errors.Is(err, backend.ErrStaleEpoch)):
			return dst[:kept], err
		}
		if err := r.awaitReadable(ctx, l); err != nil {
			return dst[:kept], err
		}
	}
}

// awaitReadable waits a little for the lease, or for any other condition that keeps this replica from reading.
func (r *reader) awaitReadable(ctx context.Context, l *leadership) error {
	if time.Now().Before(r.net.LeaseUntil()) {
		waits.Sleep(ctx, time.Millisecond)
		return ctx.Err()
	}
	both, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(l.Ctx, cancel)()
	if err := r.net.AwaitLease(both); err != nil {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		return r.sleep(leaseRetry)
	}
	return nil
}

// readAsClient reads like a client, which includes the repair of damaged blocks. It needs no confirmation by a quorum,
// because the data only goes into this leader's own entries.
func (r *reader) readAsClient(op *backend.Op) error {
	op.Flags |= backend.FlagTrusted
	if r.try(op) {
		return nil
	}
	done := make(waits.Done[backend.Op], 1)
	op.Done = done
	r.submit(op)
	select {
	case <-done:
		return op.Err
	case <-r.ctx.Done(): // Close answers parked reads only after this goroutine has ended
		return errClosing
	}
}
