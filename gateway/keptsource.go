package gateway

import (
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume"
)

// A clone of a volume needs a snapshot, which is removed at once and then kept for the clone. A volume has room for
// only backend.MaxSnapshots, but a golden image is cloned thousands of times. So a clone shares the newest kept
// snapshot if the volume has not changed since then.

var errChanged = fmt.Errorf("%w: no kept snapshot shows the volume as it is now", backend.ErrConflict)

// KeptSources lists the removed snapshots of a volume that are kept for its clones, oldest first. The list is empty if
// name is a snapshot, or if the backend cannot list them.
func (g *Gateway) KeptSources(ctx context.Context, name string) ([]backend.VolumeInfo, error) {
	if g.traits.Kept == nil || g.isSnapshot(name) {
		return nil, nil
	}
	v, err := g.meta.Volume(ctx, name)
	if err != nil || v.Restored || v.State == backend.VolumeSecondary { // opening a restored volume to compare it would fence an owner that the metadata have forgotten
		return nil, err
	}
	kept, err := g.traits.Kept.KeptSources(ctx, v.ID)
	if errors.Is(err, backend.ErrNotSupported) {
		return nil, nil
	}
	return kept, err
}

// CloneUnchanged is CloneIntoPool for a volume that has not changed since its last clone. It makes no snapshot, and
// returns backend.ErrConflict if it would need one.
func (g *Gateway) CloneUnchanged(ctx context.Context, source string, spec backend.VolumeSpec) (backend.VolumeInfo, error) {
	kept, err := g.KeptSources(ctx, source)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	if len(kept) == 0 || !g.isUnchanged(ctx, source, kept[len(kept)-1]) {
		return backend.VolumeInfo{}, errChanged
	}
	v, err := g.cloneSnapshot(ctx, kept[len(kept)-1], spec, true)
	if errors.Is(err, backend.ErrNotFound) { // the last clone of the snapshot has just gone
		return v, errChanged
	}
	return v, err
}

// isUnchanged reports whether a snapshot has every change that was acknowledged before the call. The comparison need
// not be atomic, because a block that is listed as changed stays listed. After an error it returns false, since a new
// snapshot is the safe choice.
func (g *Gateway) isUnchanged(ctx context.Context, name string, snapshot backend.VolumeInfo) bool {
	since, err := volume.BaselineOf(ctx, g.meta, snapshot)
	if err != nil {
		return false
	}
	first, err := g.survey(ctx, name, 0, 1, func(h *Handle, off, length int64, most int) ([]backend.Extent, error) {
		if h.Info().Size != snapshot.Size {
			return nil, errChanged
		}
		return h.Changes(ctx, since, off, length, most, nil)
	})
	return err == nil && len(first) == 1 && first[0].Hole && first[0].Length == snapshot.Size
}
