package embedded

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
)

var _ backend.Snapshots = fencingMeta{}

// snapshots is the state of snapshots in this process.
type snapshots struct {
	mu waits.Mutex // serialises changes, and guards all below
	// open counts the opens of each snapshot.
	open map[backend.VolumeID]int
	// loaded has the versions that were last passed to the chunk store.
	loaded map[backend.VolumeID]chunkstore.Versions
	// unmerged has the volumes that may have layers to merge.
	unmerged map[backend.VolumeID]bool
}

// loadVersions passes versions from the metadata to the chunk store: those of the volumes whose versions have changed,
// and those of the volumes in also. Caller holds snapshots.mu.
func (b *Backend) loadVersions(ctx context.Context, also ...backend.VolumeID) error {
	store, ok := b.chunks.(*chunkstore.Store)
	if !ok {
		return nil
	}
	versions, err := b.mds.ChangedVersions(ctx, also...)
	if err != nil {
		return err
	}
	s := &b.snapshots
	starting := s.loaded == nil // the last process may have left layers to merge
	if starting {
		s.loaded, s.unmerged = map[backend.VolumeID]chunkstore.Versions{}, map[backend.VolumeID]bool{}
	}
	if len(versions) == 0 {
		return nil
	}
	of := make(map[backend.VolumeID]chunkstore.Versions, len(versions))
	for id, v := range versions {
		of[id] = chunkstore.Versions(v)
		if before := s.loaded[id].Snapshots; starting || !slices.Equal(v.Links, s.loaded[id].Links) || len(before) > len(v.Snapshots) || !slices.Equal(before, v.Snapshots[:len(before)]) {
			s.unmerged[id] = true
		}
	}
	if err := store.SetVersions(context.WithoutCancel(ctx), of); err != nil { // the MDS reports each change only once
		return err
	}
	maps.Copy(s.loaded, of)
	return nil
}

// forgetRemoved deletes the records of removed snapshots from the metadata, and updates the chunk store's versions.
// Caller holds snapshots.mu.
func (b *Backend) forgetRemoved(ctx context.Context) error {
	if err := b.mds.ForgetUnfinished(ctx); err != nil {
		return err
	}
	return b.loadVersions(ctx)
}

// CreateSnapshots implements backend.Snapshots.
func (m fencingMeta) CreateSnapshots(ctx context.Context, names []string) ([]backend.VolumeInfo, error) {
	b := m.b
	store, ok := b.chunks.(*chunkstore.Store)
	switch {
	case !ok:
		return nil, fmt.Errorf("%w: volumes in memory cannot have snapshots", backend.ErrNotSupported)
	case b.ReadOnly():
		return nil, fmt.Errorf("create snapshots: the disk is %w", backend.ErrReadOnly)
	}
	b.snapshots.mu.Lock()
	defer b.snapshots.mu.Unlock()
	infos, err := m.BeginSnapshots(ctx, names)
	if err != nil {
		return nil, err
	}
	ids := each.Map(infos, func(info backend.VolumeInfo) backend.VolumeID { return info.ID })
	ctx = context.WithoutCancel(ctx) // snapshots that have begun must be finished or discarded
	// From here on, all volumes are written under new versions.
	if err = b.loadVersions(ctx); err == nil {
		err = flushVolumes(store, ids)
	}
	if err == nil {
		err = m.FinishSnapshots(ctx, ids)
	}
	if err != nil {
		// If this fails too, the next process forgets them.
		err = errors.Join(err, m.ForgetSnapshots(ctx, ids), b.loadVersions(ctx))
		return nil, fmt.Errorf("create snapshots: %w", err)
	}
	b.log.Info("snapshots created", "names", names)
	return infos, nil
}

// flushVolumes flushes the volumes of these snapshots, which makes the snapshots' data durable.
func flushVolumes(store *chunkstore.Store, snapshots []backend.VolumeID) error {
	var all errgroup.Group
	for _, id := range snapshots {
		volume, _ := id.Split()
		all.Go(func() error { return store.FlushVolume(volume) })
	}
	return all.Wait()
}

// RemoveSnapshot implements backend.Snapshots.
func (m fencingMeta) RemoveSnapshot(ctx context.Context, name string) (backend.VolumeInfo, error) {
	m.b.snapshots.mu.Lock()
	defer m.b.snapshots.mu.Unlock()
	info, err := m.Snapshot(ctx, name)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	if m.b.snapshots.open[info.ID] > 0 {
		return info, fmt.Errorf("remove snapshot %q: %w: it is open", info.Name, backend.ErrBusy)
	}
	if err := m.DropSnapshot(ctx, info.ID); err != nil {
		return info, fmt.Errorf("remove snapshot %q: %w", info.Name, err)
	}
	if err := m.b.forgetRemoved(context.WithoutCancel(ctx)); err != nil {
		return info, fmt.Errorf("snapshot %q is removed, but its space comes back only after a restart: %w", info.Name, err)
	}
	m.b.log.Info("snapshot removed", "name", info.Name)
	return info, nil
}

var _ backend.Linker = fencingMeta{}

// LinkVolume implements backend.Linker. Normally the layers that are no longer needed are deleted in the background. On
// a full disk LinkVolume deletes them itself, because the next write would fail for lack of space.
func (m fencingMeta) LinkVolume(ctx context.Context, to backend.VolumeID, epoch backend.Epoch) error {
	b := m.b
	store, ok := b.chunks.(*chunkstore.Store)
	if !ok {
		return fmt.Errorf("%w: volumes in memory cannot be rolled back", backend.ErrNotSupported)
	}
	b.snapshots.mu.Lock()
	err := errors.Join(m.AddLink(ctx, to, epoch), b.loadVersions(context.WithoutCancel(ctx)))
	b.snapshots.mu.Unlock()
	if full, _, _ := b.reserve.Full(); err == nil && full != "" {
		id, _ := to.Split()
		_ = b.dropUnreached(ctx, store, id) // the background repeats it, and reports a failure
		b.CheckDisk()
	}
	return err
}

// Volume implements backend.Meta.
func (m fencingMeta) Volume(ctx context.Context, name string) (backend.VolumeInfo, error) {
	if _, _, ok := backend.SplitSnapshot(name); ok {
		return m.Snapshot(ctx, name)
	}
	return m.MDS.Volume(ctx, name)
}

// openSnapshot opens a snapshot. It has no owner and no epochs, since it cannot change.
func (m fencingMeta) openSnapshot(ctx context.Context, name string, mode backend.OpenMode) (backend.Lease, error) {
	m.b.snapshots.mu.Lock()
	defer m.b.snapshots.mu.Unlock()
	info, err := m.Snapshot(ctx, name)
	if err != nil {
		return backend.Lease{}, err
	}
	if m.b.snapshots.open == nil {
		m.b.snapshots.open = make(map[backend.VolumeID]int)
	}
	m.b.snapshots.open[info.ID]++
	return backend.Lease{Volume: info, Epoch: 1, Mode: mode, Session: 1}, nil
}

func (s *snapshots) close(id backend.VolumeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open[id]--
	if s.open[id] <= 0 {
		delete(s.open, id)
	}
}

// checkClosed returns ErrBusy if a snapshot of the volume is open. Caller holds mu.
func (s *snapshots) checkClosed(volume backend.VolumeID) error {
	for id := range s.open {
		if of, version := id.Split(); of == volume {
			return fmt.Errorf("%w: its snapshot of version %d is open: `status` shows its clients, such as a mirror or a lazy copy, and `task list` a backup that reads it", backend.ErrBusy, version)
		}
	}
	return nil
}

// RenameVolume implements backend.Meta.
func (m fencingMeta) RenameVolume(ctx context.Context, id backend.VolumeID, newName string) (backend.VolumeInfo, error) {
	m.b.snapshots.mu.Lock()
	defer m.b.snapshots.mu.Unlock()
	if err := m.b.snapshots.checkClosed(id); err != nil {
		return backend.VolumeInfo{}, fmt.Errorf("rename %s: %w", id, err)
	}
	return m.MDS.RenameVolume(ctx, id, newName)
}

// Segment implements backend.Meta. A snapshot has the segments of its volume.
func (m fencingMeta) Segment(ctx context.Context, id backend.VolumeID, index backend.SegmentIndex) (backend.Segment, error) {
	volume, _ := id.Split()
	return m.MDS.Segment(ctx, volume, index)
}

// Segments implements backend.Meta.
func (m fencingMeta) Segments(ctx context.Context, id backend.VolumeID) ([]backend.Segment, error) {
	volume, _ := id.Split()
	return m.MDS.Segments(ctx, volume)
}

// SegmentsFrom implements backend.Meta.
func (m fencingMeta) SegmentsFrom(ctx context.Context, id backend.VolumeID, from backend.SegmentIndex) ([]backend.Segment, bool, error) {
	volume, _ := id.Split()
	return m.MDS.SegmentsFrom(ctx, volume, from)
}
