package gateway

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// CloneVolume makes a volume with the contents of source, which is a snapshot (VOLUME@SNAPSHOT) or a volume in its
// present state. It copies nothing, and the clone can be opened at once.
func (g *Gateway) CloneVolume(ctx context.Context, source, name string) (backend.VolumeInfo, error) {
	return g.CloneAs(ctx, source, backend.VolumeSpec{Name: name})
}

// CloneAs is CloneVolume for a clone with the Name, Pool and Encrypt of spec. Without a pool, it is in that of its source.
func (g *Gateway) CloneAs(ctx context.Context, source string, spec backend.VolumeSpec) (backend.VolumeInfo, error) {
	switch {
	case g.traits.Clones == nil:
		return backend.VolumeInfo{}, g.lacks("be cloned")
	case g.isSnapshot(spec.Name):
		return backend.VolumeInfo{}, fmt.Errorf("%w: %.80q is the name of a snapshot: the source comes first, then the new volume", backend.ErrInvalid, spec.Name)
	}
	of, err := g.visibleVolume(ctx, source)
	switch {
	case err != nil:
		return of, err
	case of.State == backend.VolumeRollingBack:
		return of, backend.ErrRollingBack
	case of.State != backend.VolumeSnapshot:
		return g.clonePresent(ctx, of.Name, spec)
	}
	return g.cloneSnapshot(ctx, of, spec, false)
}

// cloneSnapshot clones a snapshot. kept says that the snapshot was removed, and only exists for its clones.
func (g *Gateway) cloneSnapshot(ctx context.Context, of backend.VolumeInfo, spec backend.VolumeSpec, kept bool) (v backend.VolumeInfo, err error) {
	name, pool := spec.Name, spec.Pool
	switch elsewhere := pool != "" && backend.PoolKey(pool) != of.Pool; {
	case elsewhere && g.traits.Pools == nil:
		err = errNoPools
	case spec.Encrypt && g.traits.Encryption == nil:
		err = backend.ErrNoEncryption
	case spec.Encrypt:
		v, err = g.traits.Encryption.CloneEncrypted(ctx, of.ID, name, pool, kept)
	case elsewhere:
		v, err = g.traits.Pools.CloneIntoPool(ctx, of.ID, name, pool, kept)
	case kept:
		v, err = g.traits.Kept.CloneKept(ctx, of.ID, name)
	default:
		v, err = g.traits.Clones.CloneVolume(ctx, of.ID, name)
	}
	if err == nil {
		g.log.Info("volume cloned", "volume", v.Name, "id", uint64(v.ID), "source", of.Name)
	}
	return v, err
}

// CloneDepth counts the snapshots that a read of a volume may have to look through. At backend.MaxSourceDepth, the
// volume cannot be cloned.
func (g *Gateway) CloneDepth(ctx context.Context, name string) (depth int, err error) {
	v, err := g.meta.Volume(ctx, name)
	if g.traits.SnapshotServer != nil && v.SourceName != "" { // Curve's snapshot server cannot make a snapshot of a lazy clone
		return backend.MaxSourceDepth, err
	}
	for ; err == nil && g.traits.Clones != nil && v.Source != 0 && v.Source != backend.FromBackup; depth++ {
		v, err = g.traits.Clones.Source(ctx, v.Source)
	}
	return depth, err
}

// CloneBackup checks the spec, and then calls backend.Clones.CloneBackup.
func (g *Gateway) CloneBackup(ctx context.Context, spec backend.VolumeSpec, backup string, access []byte) (backend.VolumeInfo, error) {
	if g.traits.Clones == nil || g.traits.Layers == nil {
		return backend.VolumeInfo{}, fmt.Errorf("%w: the volumes of this gateway cannot read from a backup: leave --lazy out", backend.ErrNotSupported)
	}
	if err := g.CheckSpec(ctx, spec); err != nil {
		return backend.VolumeInfo{}, err
	}
	return g.traits.Clones.CloneBackup(ctx, spec, backup, access)
}

// clonePresent clones a volume as it is now. If that takes a new snapshot, it removes the snapshot afterwards, which
// then lives as long as clones need it.
func (g *Gateway) clonePresent(ctx context.Context, source string, spec backend.VolumeSpec) (backend.VolumeInfo, error) {
	if v, err := g.CloneUnchanged(ctx, source, spec); !errors.Is(err, backend.ErrConflict) {
		return v, err
	}
	snapshot := source + "@clone-" + time.Now().UTC().Format("20060102-150405.000000")
	if _, err := g.CreateSnapshots(ctx, []string{snapshot}); err != nil {
		return backend.VolumeInfo{}, err
	}
	v, err := g.CloneAs(ctx, snapshot, spec)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	if _, err := g.RemoveSnapshot(ctx, snapshot); err != nil {
		g.log.Warn("a snapshot that was made for a clone stays: `volume snapshot rm` removes it", "snapshot", snapshot, "error", err)
	}
	return v, err
}

// AbandonBackup detaches a volume from the backup that it reads from. Blocks that were not restored yet read as zeros
// from then on. It returns ErrBusy while the volume is open.
func (g *Gateway) AbandonBackup(ctx context.Context, v backend.VolumeInfo) error {
	if g.opts.ReadOnly {
		return fmt.Errorf("this gateway is %w", backend.ErrReadOnly)
	}
	h, err := g.OpenAlone(ctx, v.Name, fmt.Errorf("%w: it is being detached from its backup", backend.ErrBusy))
	if err != nil {
		return err
	}
	defer h.Release()
	if h.export.volume().ID() != v.ID {
		return fmt.Errorf("%w: %q was renamed", backend.ErrBusy, v.Name)
	}
	return h.export.volume().DetachBackup(ctx)
}
