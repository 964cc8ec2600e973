package gateway

import (
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// Snapshots are exports too, under the name VOLUME@SNAPSHOT, and read-only.

// isSnapshot says whether a name is that of a snapshot. Without snapshots, '@' is a character like any other.
func (g *Gateway) isSnapshot(name string) bool {
	_, _, is := backend.SplitSnapshot(name)
	return is && g.traits.Snapshots != nil
}

// snapshots returns what keeps the snapshots. backend.ErrNotSupported.
func (g *Gateway) snapshots() (backend.Snapshots, error) {
	if meta := g.traits.Snapshots; meta != nil {
		return meta, nil
	}
	if g.traits.SnapshotServer != nil {
		return nil, g.lacks("have snapshots that can be read or compared")
	}
	return nil, g.lacks("have snapshots")
}

// CheckSnapshots returns backend.ErrNotSupported if the volumes cannot have snapshots, and so cannot do
// something that needs them, such as "be backed up".
func (g *Gateway) CheckSnapshots(toDo string) error {
	if g.traits.Snapshots != nil {
		return nil
	}
	return g.lacks(toDo)
}

func (g *Gateway) lacks(toDo string) error {
	if g.opts.CurveBS != nil {
		offer := "`volume snapshot create` and `volume clone` work, and so do"
		if g.traits.SnapshotServer == nil {
			offer = "snapshots and clones need a gateway with --curve-snapshot-server that is not read-only; or use"
		}
		return fmt.Errorf("%w: volumes on CurveBS cannot %s here: %s `volume copy`, `export` and `import`", backend.ErrNotSupported, toDo, offer)
	}
	return fmt.Errorf("%w: the volumes of this gateway cannot %s", backend.ErrNotSupported, toDo)
}

// CreateSnapshots makes snapshots with the names VOLUME@SNAPSHOT, all of one moment. The volumes may
// be in use, but not in a rollback.
func (g *Gateway) CreateSnapshots(ctx context.Context, names []string) ([]backend.VolumeInfo, error) {
	meta, err := g.snapshots()
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		of, _, _ := backend.SplitSnapshot(name)
		switch v, err := g.meta.Volume(ctx, of); {
		case errors.Is(err, backend.ErrUnreachable):
			return nil, err
		case v.State == backend.VolumeRollingBack: // it is a mixture, and a schedule would drop good snapshots for it
			return nil, fmt.Errorf("volume %q: %w", of, backend.ErrRollingBack)
		}
	}
	return meta.CreateSnapshots(ctx, names)
}

// Snapshots lists the snapshots of a volume, oldest first; "" for those of all volumes.
func (g *Gateway) Snapshots(ctx context.Context, volume string) ([]backend.VolumeInfo, error) {
	if server := g.traits.SnapshotServer; server != nil {
		return server.Snapshots(ctx, volume)
	}
	meta, err := g.snapshots()
	if err != nil {
		return nil, err
	}
	return meta.ListSnapshots(ctx, volume)
}

// RemoveSnapshot removes a snapshot. ErrBusy while a client has it open.
func (g *Gateway) RemoveSnapshot(ctx context.Context, name string) (backend.VolumeInfo, error) {
	if err := g.checkNotReadOnly(); err != nil {
		return backend.VolumeInfo{}, err
	}
	if server := g.traits.SnapshotServer; server != nil {
		return server.RemoveSnapshot(ctx, name)
	}
	meta, err := g.snapshots()
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	info, err := meta.RemoveSnapshot(ctx, name)
	if errors.Is(err, backend.ErrBusy) {
		return info, g.openHere(info.Name, err)
	}
	if err == nil {
		g.stats.forget(info.Name)
	}
	return info, err
}
