package copyset

import (
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
)

// Confirm returns nil when a quorum has confirmed that this replica leads. Whatever it answers from then on includes
// every change that was acknowledged before the call. Call it before Extents, Changes or List.
func (r *Replica) Confirm(ctx context.Context) error {
	l := r.lead.Load()
	if l == nil {
		return r.notLeader()
	}
	err := r.net.Confirm(ctx)
	if errors.Is(err, backend.ErrNotLeader) || r.lead.Load() != l {
		return r.notLeader()
	}
	return err
}

// Extents implements backend.Chunks. Only the leader serves it.
func (r *Replica) Extents(ctx context.Context, vol backend.VolumeID, chunk backend.ChunkRef, off, length int64, dst []backend.Extent) ([]backend.Extent, error) {
	return r.reads.checkedExtents(ctx, backend.Op{Volume: vol, Chunk: chunk, Off: off, Len: length}, dst, r.reads.extents)
}

// Changes implements backend.Layers. Only the leader serves it.
func (r *Replica) Changes(ctx context.Context, view backend.VolumeID, since uint32, chunk backend.ChunkRef) ([]backend.Extent, error) {
	return r.reads.checkedExtents(ctx, backend.Op{Volume: view, Chunk: chunk, Len: chunk.Size}, nil,
		func(_ context.Context, op *backend.Op, dst []backend.Extent) ([]backend.Extent, error) {
			return r.reads.changes(op, since, dst)
		})
}

// Usage implements backend.Chunks. Only the leader serves it.
func (r *Replica) Usage(ctx context.Context, chunks []backend.ChunkRef) (int64, error) {
	if r.lead.Load() == nil {
		return 0, r.notLeader()
	}
	return r.store.Usage(ctx, r.state.WithLayers(chunks))
}

// Delete implements backend.Chunks. Only the leader serves it. It first fences all opens of the volume permanently,
// because a late change would otherwise recreate a deleted chunk.
func (r *Replica) Delete(ctx context.Context, vol backend.VolumeID, chunks []backend.ChunkRef) error {
	return r.DeleteBefore(ctx, vol, state.DeletedEpoch, chunks)
}

// DeleteBefore is Delete for chunks that no longer belong to a volume that still exists. It fences only the opens
// before the given epoch.
func (r *Replica) DeleteBefore(ctx context.Context, vol backend.VolumeID, epoch backend.Epoch, chunks []backend.ChunkRef) error {
	for _, ref := range chunks {
		if !backend.ValidChunkSize(ref.Size) || state.IsLayer(ref.ID) {
			return fmt.Errorf("%w: delete %v of %d bytes", backend.ErrInvalid, ref.ID, ref.Size)
		}
	}
	if len(chunks) > 0 && r.state.Volumes.EpochOf(vol) < epoch {
		if err := r.prop.commit(ctx, state.KindFence, 0, state.EncodeFence(vol, epoch)); err != nil {
			return err
		}
	}
	for len(chunks) > 0 {
		n := min(len(chunks), state.MaxDeleteRefs)
		if err := r.prop.commit(ctx, state.KindDelete, n, state.EncodeDelete(vol, chunks[:n])); err != nil {
			return err
		}
		chunks = chunks[n:]
	}
	return nil
}

// FindDeleted returns which of the given volumes and snapshots were deleted. Ask only for snapshots in which the
// copyset took part. Only the leader serves it.
func (r *Replica) FindDeleted(ctx context.Context, ids []backend.VolumeID) (deleted []backend.VolumeID, err error) {
	if err := r.prop.commit(ctx, state.KindBarrier, 0, state.NewCommand(0)); err != nil {
		return nil, err
	}
	for _, id := range ids {
		volume, snapshot := id.Split()
		v, _ := r.state.Layers.VersionsOf(volume)
		if r.state.Volumes.EpochOf(volume) == state.DeletedEpoch || snapshot != 0 && snapshot <= v.Newest && !v.Has(snapshot) {
			deleted = append(deleted, id)
		}
	}
	return deleted, nil
}

// List lists up to n chunks with ids above after and up to upTo, by id, and says whether there are more. Only the
// leader serves it.
func (r *Replica) List(after, upTo backend.ChunkID, n int) (chunks []backend.OwnedChunk, more bool, err error) {
	if r.lead.Load() == nil {
		return nil, false, r.notLeader()
	}
	for _, id := range r.state.Chunks.Ids() {
		if id <= after || id > upTo || state.IsLayer(id) {
			continue
		}
		if len(chunks) == n {
			return chunks, true, nil
		}
		if info, ok := r.state.Chunks.Get(id); ok {
			chunks = append(chunks, backend.OwnedChunk{ChunkRef: info.Ref(id, r.opts.ID), Volume: info.Volume})
		}
	}
	return chunks, false, nil
}

// Versions returns for each volume the highest version that a step has named. It goes through the log, so
// it also shows that the copyset takes changes. Only the leader serves it.
func (r *Replica) Versions(ctx context.Context) (map[backend.VolumeID]uint32, error) {
	if err := r.prop.commit(ctx, state.KindBarrier, 0, state.NewCommand(0)); err != nil {
		return nil, err
	}
	return r.state.Layers.NewestVersions(), nil
}

// Step makes or removes snapshots of a volume. Only the leader serves it.
func (r *Replica) Step(ctx context.Context, s backend.SnapshotStep) error {
	if err := s.Check(); err != nil {
		return err
	}
	if s.Kind == backend.StepPrepare {
		if err := r.checkStateRoom(); err != nil {
			return err
		}
		r.prop.delay(r.ctx, s)
	}
	done, err := r.prop.beginCommand(state.KindStep, len(s.Keep), state.EncodeStep(s))
	if s.Kind != backend.StepPrepare {
		r.prop.endDelay(s) // later changes follow the step in the log
	}
	if err == nil {
		err = r.prop.awaitCommand(ctx, done)
	}
	if err != nil {
		r.prop.endDelay(s)
	}
	return err
}

var reverted = planted.MarkRare("rollback: chunks are reverted")

// Revert rolls chunks back to a snapshot, as backend.Reverter describes. Only the leader serves it.
func (r *Replica) Revert(ctx context.Context, revert backend.Revert) error {
	if err := revert.Check(); err != nil {
		return err
	}
	reverted.Reached()
	return r.prop.commit(ctx, state.KindRevert, len(revert.Chunks), state.EncodeRevert(revert))
}
