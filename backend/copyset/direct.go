package copyset

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// Extents implements backend.Chunks. Only the leader serves it.
func (r *Replica) Extents(ctx context.Context, vol backend.VolumeID, chunk backend.ChunkRef, off, length int64, dst []backend.Extent) ([]backend.Extent, error) {
	return r.leadersExtents(ctx, backend.Op{Volume: vol, Chunk: chunk, Off: off, Len: length}, dst, r.extents)
}

// Changes implements backend.Layers. Only the leader serves it.
func (r *Replica) Changes(ctx context.Context, view backend.VolumeID, since uint32, chunk backend.ChunkRef) ([]backend.Extent, error) {
	return r.leadersExtents(ctx, backend.Op{Volume: view, Chunk: chunk, Len: chunk.Size}, nil,
		func(_ context.Context, op *backend.Op, dst []backend.Extent) ([]backend.Extent, error) {
			return r.changes(op, since, dst)
		})
}

// leadersExtents calls find when the range of probe could be read.
func (r *Replica) leadersExtents(ctx context.Context, probe backend.Op, dst []backend.Extent,
	find func(context.Context, *backend.Op, []backend.Extent) ([]backend.Extent, error),
) ([]backend.Extent, error) {
	if err := cmp.Or(probe.Chunk.CheckRange(probe.Off, probe.Len), checkAddress(&probe)); err != nil {
		return dst, err
	}
	kept := len(dst)
	for {
		l := r.lead.Load()
		if l == nil {
			return dst[:kept], r.notLeader()
		}
		redo := r.redo.Load()
		probe.Epoch = r.volumes.epochOf(probe.Volume)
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
		case !errors.Is(err, errParked) && (isSnapshot(probe.Volume) || !errors.Is(err, backend.ErrStaleEpoch)):
			return dst[:kept], err
		}
		if err := r.awaitReadable(ctx, l); err != nil {
			return dst[:kept], err
		}
	}
}

// awaitReadable waits a little for the lease, or for whatever else keeps this replica from
// reading.
func (r *Replica) awaitReadable(ctx context.Context, l *leadership) error {
	if time.Now().Before(r.net.LeaseUntil()) {
		t := time.NewTimer(time.Millisecond)
		defer t.Stop()
		select {
		case <-t.C:
		case <-ctx.Done():
		}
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

// Usage implements backend.Chunks. Only the leader serves it.
func (r *Replica) Usage(ctx context.Context, chunks []backend.ChunkRef) (int64, error) {
	if r.lead.Load() == nil {
		return 0, r.notLeader()
	}
	return r.store.Usage(ctx, r.withLayers(chunks))
}

// Delete implements backend.Chunks. Only the leader serves it. It first fences all opens of the
// volume for good: a late change would otherwise make a deleted chunk again.
func (r *Replica) Delete(ctx context.Context, vol backend.VolumeID, chunks []backend.ChunkRef) error {
	return r.DeleteBefore(ctx, vol, deletedEpoch, chunks)
}

// DeleteBefore is Delete for chunks that a volume has lost: only opens before that epoch are fenced.
func (r *Replica) DeleteBefore(ctx context.Context, vol backend.VolumeID, epoch backend.Epoch, chunks []backend.ChunkRef) error {
	for _, ref := range chunks {
		if !backend.ValidChunkSize(ref.Size) || isLayer(ref.ID) {
			return fmt.Errorf("%w: delete %v of %d bytes", backend.ErrInvalid, ref.ID, ref.Size)
		}
	}
	if len(chunks) > 0 && r.volumes.epochOf(vol) < epoch {
		if err := r.command(ctx, kindFence, 0, encodeFence(vol, epoch)); err != nil {
			return err
		}
	}
	for len(chunks) > 0 {
		n := min(len(chunks), maxDeleteRefs)
		if err := r.command(ctx, kindDelete, n, encodeDelete(vol, chunks[:n])); err != nil {
			return err
		}
		chunks = chunks[n:]
	}
	return nil
}

// FindDeleted returns those of some volumes and snapshots that were deleted. Ask only for snapshots in which
// the copyset took part. Only the leader serves it.
func (r *Replica) FindDeleted(ctx context.Context, ids []backend.VolumeID) (deleted []backend.VolumeID, err error) {
	if err := r.command(ctx, kindBarrier, 0, newCommand(0)); err != nil {
		return nil, err
	}
	for _, id := range ids {
		volume, snapshot := id.Split()
		v, _ := r.layers.versionsOf(volume)
		if r.volumes.epochOf(volume) == deletedEpoch || snapshot != 0 && snapshot <= v.newest && !v.has(snapshot) {
			deleted = append(deleted, id)
		}
	}
	return deleted, nil
}

// command proposes a command, waits until it is applied, and returns its outcome.
func (r *Replica) command(ctx context.Context, kind commandKind, count int, data []byte) error {
	done, err := r.beginCommand(kind, count, data)
	if err != nil {
		return err
	}
	return r.awaitCommand(ctx, done)
}

func (r *Replica) beginCommand(kind commandKind, count int, data []byte) (<-chan error, error) {
	if r.logFull.Load() {
		return nil, r.errLogFull()
	}
	done := make(chan error, 1)
	if err := r.prop.command(kind, count, data, func(err error) { done <- err }); err != nil {
		return nil, r.notLeader()
	}
	return done, nil
}

func (r *Replica) awaitCommand(ctx context.Context, done <-chan error) error {
	select {
	case err := <-done:
		return err
	case <-r.logFilled.Wait():
		return fmt.Errorf("%w: the entry waits for space in the log", backend.ErrOutcomeUnknown)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// List lists n chunks with ids above after and up to upTo, by id, and says whether there are more.
// Only the leader serves it.
func (r *Replica) List(after, upTo backend.ChunkID, n int) (chunks []backend.OwnedChunk, more bool, err error) {
	if r.lead.Load() == nil {
		return nil, false, r.notLeader()
	}
	for _, id := range r.chunks.ids() {
		if id <= after || id > upTo || isLayer(id) {
			continue
		}
		if len(chunks) == n {
			return chunks, true, nil
		}
		if info, ok := r.chunks.get(id); ok {
			chunks = append(chunks, backend.OwnedChunk{ChunkRef: info.ref(id, r.opts.ID), Volume: info.volume})
		}
	}
	return chunks, false, nil
}
