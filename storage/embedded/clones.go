package embedded

import (
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

var _ backend.Clones = fencingMeta{}

// CloneVolume implements backend.Clones. The chunk store learns of the clone when it is opened: see announceClone.
func (m fencingMeta) CloneVolume(ctx context.Context, snapshot backend.VolumeID, name string) (backend.VolumeInfo, error) {
	if m.b.ReadOnly() {
		return backend.VolumeInfo{}, fmt.Errorf("create clone: the disk is %w", backend.ErrReadOnly)
	}
	return m.MDS.CloneVolume(ctx, snapshot, name)
}

// CloneKept implements backend.KeptSources.
func (m fencingMeta) CloneKept(ctx context.Context, snapshot backend.VolumeID, name string) (backend.VolumeInfo, error) {
	if m.b.ReadOnly() {
		return backend.VolumeInfo{}, fmt.Errorf("create clone: the disk is %w", backend.ErrReadOnly)
	}
	return m.MDS.CloneKept(ctx, snapshot, name)
}

// CloneEncrypted implements backend.Encryption.
func (m fencingMeta) CloneEncrypted(ctx context.Context, snapshot backend.VolumeID, name, pool string, kept bool) (backend.VolumeInfo, error) {
	if m.b.ReadOnly() {
		return backend.VolumeInfo{}, fmt.Errorf("create clone: the disk is %w", backend.ErrReadOnly)
	}
	return m.MDS.CloneEncrypted(ctx, snapshot, name, pool, kept)
}

// CloneBackup implements backend.Clones.
func (m fencingMeta) CloneBackup(ctx context.Context, spec backend.VolumeSpec, backup string, access []byte) (backend.VolumeInfo, error) {
	if m.b.ReadOnly() {
		return backend.VolumeInfo{}, fmt.Errorf("restore: the disk is %w", backend.ErrReadOnly)
	}
	return m.MDS.CloneBackup(ctx, spec, backup, access)
}

// announceClone loads the versions of a clone into the chunk store, unless that has been done. All changes of a clone
// must go to layers.
func (b *Backend) announceClone(ctx context.Context, v backend.VolumeInfo) error {
	if v.Source == 0 {
		return nil
	}
	b.snapshots.mu.Lock()
	defer b.snapshots.mu.Unlock()
	if b.snapshots.loaded[v.ID].Clone {
		return nil
	}
	return b.loadVersions(ctx, v.ID)
}
