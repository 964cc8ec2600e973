package embedded

import (
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/mds"
)

// fencingMeta wraps the MDS. It passes each new epoch to the chunk store before OpenVolume returns, and keeps the chunk
// store informed of snapshots and clones.
type fencingMeta struct {
	*mds.MDS
	b *Backend
}

// OpenVolume implements backend.Meta.
func (m fencingMeta) OpenVolume(ctx context.Context, name, owner string, mode backend.OpenMode) (backend.Lease, error) {
	if _, _, ok := backend.SplitSnapshot(name); ok {
		return m.openSnapshot(ctx, name, mode)
	}
	lease, err := m.b.lease(ctx, m.MDS, name, owner, mode)
	if err != nil {
		return backend.Lease{}, err
	}
	if err := errors.Join(m.b.fence(lease.Volume.ID, lease.Epoch), m.b.announceClone(ctx, lease.Volume)); err != nil {
		// Close the volume even if ctx has ended.
		closeErr := m.CloseVolume(context.WithoutCancel(ctx), lease.Volume.ID, lease.Epoch)
		return backend.Lease{}, fmt.Errorf("open volume %q: %w", name, errors.Join(err, closeErr))
	}
	return lease, nil
}

// RemoveVolume implements backend.Meta. From then on, the chunk store refuses writes of the last
// owner, which could create deleted chunks again.
func (m fencingMeta) RemoveVolume(ctx context.Context, name string) (backend.VolumeInfo, error) {
	if _, _, ok := backend.SplitSnapshot(name); ok {
		return backend.VolumeInfo{}, fmt.Errorf("%w: %.80q is a snapshot: `volume snapshot rm` removes it", backend.ErrInvalid, name)
	}
	info, err := m.removeVolume(ctx, name)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	// If the volume is recovered, the next open has this epoch.
	if err := m.b.fence(info.ID, info.Epoch+1); err != nil {
		return info, fmt.Errorf("remove volume %q: it is in the recycle bin, but its last owner may still write: %w", name, err)
	}
	m.WakePurger()
	return info, nil
}

// removeVolume removes a volume from the metadata, unless one of its snapshots is open.
func (m fencingMeta) removeVolume(ctx context.Context, name string) (backend.VolumeInfo, error) {
	m.b.snapshots.mu.Lock()
	defer m.b.snapshots.mu.Unlock()
	if info, err := m.MDS.Volume(ctx, name); err == nil {
		if err := m.b.snapshots.checkClosed(info.ID); err != nil {
			return backend.VolumeInfo{}, fmt.Errorf("remove volume %q: %w", info.Name, err)
		}
	}
	return m.MDS.RemoveVolume(ctx, name)
}

// fence makes the chunk store refuse operations on a volume under older epochs. It uses a flush,
// the only operation that needs no chunk.
func (b *Backend) fence(id backend.VolumeID, epoch backend.Epoch) error {
	done := make(waits.Done[backend.Op], 1)
	op := &backend.Op{Kind: backend.OpFlush, Volume: id, Epoch: epoch, Done: done}
	if !b.chunks.Try(op) {
		b.chunks.Submit(op)
		<-done
	}
	switch {
	case op.Err == nil:
		return nil
	case errors.Is(op.Err, backend.ErrStaleEpoch), errors.Is(op.Err, backend.ErrClosed):
		return fmt.Errorf("fence epochs below %d: %w", epoch, op.Err)
	}
	// The chunk store has the epoch, but data of the last owner may be lost. That is no reason to
	// refuse the open, as the volume can still be read. The new owner's first flush will fail.
	b.log.Error("flush for a new owner failed", "volume", uint64(id), "epoch", uint64(epoch), "err", op.Err)
	return nil
}
