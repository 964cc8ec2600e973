package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// Snapshots are exports too, under the name VOLUME@SNAPSHOT, and read-only.

// isSnapshot reports whether a name is that of a snapshot. An '@' does not prove that: on CurveBS, and on a backend
// without snapshots, a volume's name may have one too.
func (g *Gateway) isSnapshot(name string) bool {
	if g.traits.Bookmarks != nil {
		return g.traits.Bookmarks.IsSnapshot(name)
	}
	_, _, is := backend.SplitSnapshot(name)
	return is && g.traits.Snapshots != nil
}

// snapshots returns the backend's snapshot interface, or backend.ErrNotSupported.
func (g *Gateway) snapshots() (backend.Snapshots, error) {
	return g.traits.Snapshots, g.CheckSnapshots("have snapshots")
}

// CheckSnapshots returns backend.ErrNotSupported if the volumes cannot have snapshots, and so cannot do
// something that needs them, such as "be backed up".
func (g *Gateway) CheckSnapshots(toDo string) error {
	if g.traits.Snapshots != nil {
		return nil
	}
	return g.lacks(toDo)
}

// CheckKeptSnapshots is CheckSnapshots for what needs several snapshots of a volume, such as "be rolled back".
func (g *Gateway) CheckKeptSnapshots(toDo string) error {
	if g.traits.Bookmarks != nil && g.traits.SnapshotServer == nil {
		return g.lacks(toDo)
	}
	return g.CheckSnapshots(toDo)
}

func (g *Gateway) lacks(toDo string) error {
	if g.traits.Bookmarks != nil {
		return fmt.Errorf("%w: volumes on CurveBS can %s only by Curve's snapshot server, through a gateway with --curve-snapshot-server that is not read-only; "+
			"or use `backup create` and `volume copy`", backend.ErrNotSupported, toDo)
	}
	return fmt.Errorf("%w: the volumes of this gateway cannot %s", backend.ErrNotSupported, toDo)
}

// CreateSnapshots makes snapshots with the names VOLUME@SNAPSHOT, all of one moment. The volumes may
// be in use, but not in a rollback.
func (g *Gateway) CreateSnapshots(ctx context.Context, names []string) ([]backend.VolumeInfo, error) {
	meta, err := g.snapshots()
	if err = cmp.Or(err, g.checkNotReadOnly()); err != nil {
		return nil, err
	}
	for _, name := range names {
		of, _, _ := backend.SplitSnapshot(name)
		switch v, err := g.meta.Volume(ctx, of); {
		case errors.Is(err, backend.ErrUnreachable):
			return nil, err
		case v.State == backend.VolumeRollingBack: // its contents are inconsistent, and a schedule would drop good snapshots to keep this one
			return nil, fmt.Errorf("volume %q: %w", of, backend.ErrRollingBack)
		}
	}
	return meta.CreateSnapshots(ctx, names)
}

// Snapshots lists the snapshots of a volume, oldest first; "" for those of all volumes.
func (g *Gateway) Snapshots(ctx context.Context, volume string) ([]backend.VolumeInfo, error) {
	own, err := g.History(ctx, volume)
	if g.traits.SnapshotServer == nil || err != nil && !errors.Is(err, backend.ErrNotFound) { // the server's snapshots outlive their volume
		return own, err
	}
	all, err := g.traits.SnapshotServer.Snapshots(ctx, volume)
	all = append(all, own...)
	slices.SortStableFunc(all, func(a, b backend.VolumeInfo) int { return a.CreatedAt.Compare(b.CreatedAt) })
	return all, err
}

// History is Snapshots without those of a backend.SnapshotServer, which can be neither read nor compared.
func (g *Gateway) History(ctx context.Context, volume string) ([]backend.VolumeInfo, error) {
	meta, err := g.snapshots()
	if err != nil {
		return nil, err
	}
	return meta.ListSnapshots(ctx, volume)
}

// ReleaseSnapshot notes that a transfer has read a snapshot, and from now on needs it only to find later changes. On
// CurveBS, that turns the snapshot into a bookmark.
func (g *Gateway) ReleaseSnapshot(ctx context.Context, name string) error {
	if g.traits.Bookmarks == nil {
		return nil
	}
	g.stats.forget(name)
	return g.traits.Bookmarks.MakeBookmark(ctx, name)
}

// RemoveSnapshot removes a snapshot. ErrBusy while a client has it open.
func (g *Gateway) RemoveSnapshot(ctx context.Context, name string) (backend.VolumeInfo, error) {
	if err := g.checkNotReadOnly(); err != nil {
		return backend.VolumeInfo{}, err
	}
	meta, err := g.snapshots()
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	info, err := meta.RemoveSnapshot(ctx, name)
	if server := g.traits.SnapshotServer; server != nil && errors.Is(err, backend.ErrNotFound) {
		return server.RemoveSnapshot(ctx, name)
	}
	if errors.Is(err, backend.ErrBusy) {
		return info, g.openHere(info.Name, err)
	}
	if err == nil {
		g.stats.forget(info.Name)
	}
	return info, err
}
