package mds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// Versions says which versions of a volume there are.
type Versions struct {
	// Head is the version that clients write.
	Head uint32
	// Snapshots are the versions that snapshots show, in ascending order.
	Snapshots []uint32
	// Clone says that one of the versions has a source.
	Clone bool
	// Links are those of rollbacks, in ascending order of From.
	Links []backend.Link
}

// BeginSnapshots records unfinished snapshots, and gives their volumes new versions. The caller directs writes to the
// new versions, and then calls FinishSnapshots or ForgetSnapshots.
func (m *MDS) BeginSnapshots(ctx context.Context, names []string) (begun []backend.VolumeInfo, err error) {
	err = m.db.Update(ctx, func(tx store.Txn) error {
		begun = nil
		if err := store.ClaimForSnapshots(tx); err != nil {
			return err
		}
		for _, name := range names {
			info, err := m.beginSnapshot(tx, name, 0, false)
			if err != nil {
				return fmt.Errorf("create snapshot %.80q: %w", name, err)
			}
			begun = append(begun, info)
		}
		return nil
	})
	return begun, err
}

// beginSnapshot gives the snapshot a version above used. transient says that it is for a move.
func (m *MDS) beginSnapshot(tx store.Txn, name string, used uint32, transient bool) (backend.VolumeInfo, error) {
	v, snapshot, err := volumeOfSnapshot(tx, name)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	if err := checkPartial(tx, v); err != nil { // The snapshot would show zeros where the volume has lost data.
		return backend.VolumeInfo{}, err
	}
	hidden := transient || v.Mirror.ID != "" && pairing.IsSealName(snapshot)
	if v.Mirror.Secondary && !hidden {
		return backend.VolumeInfo{}, pairing.ErrSecondary
	}
	if strings.HasSuffix(v.Name, backend.HalfOverwritten) && !transient {
		return backend.VolumeInfo{}, backend.ErrHalfOverwritten
	}
	if v.Info().Importing() {
		return backend.VolumeInfo{}, fmt.Errorf("%w: the volume still reads from an NBD export: wait until its import is done; see `task list`", backend.ErrBusy)
	}
	if v.Info().Source == backend.FromBackup {
		return backend.VolumeInfo{}, fmt.Errorf("%w: the volume still reads from a backup: wait until its restore is done; see `task list`", backend.ErrBusy)
	}

	others, err := store.SnapshotsOf(tx, v.ID)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	others = slices.DeleteFunc(others, func(s store.Snapshot) bool { return s.Removed })
	for _, s := range others {
		if s.Name == snapshot && !s.Hidden {
			return backend.VolumeInfo{}, fmt.Errorf("%w: choose another name", backend.ErrExists)
		}
	}
	s := &store.Snapshot{Volume: v.ID, Version: max(v.Version, used+1), Name: snapshot, Size: v.Size, Creating: true, Hidden: hidden && !transient, CreatedAt: m.now().UnixNano()}
	if m.isAtLimit(v, snapshot, others) {
		return backend.VolumeInfo{}, tooManySnapshots(others)
	}
	if ofMirror := v.Mirror.ID != "" && (pairing.Snapshot{Name: snapshot}).IsRound(); !hidden && !ofMirror { // A tenant must not stop moves and mirrors.
		if err := checkQuota(tx, v.Name, backend.Amounts{Snapshots: 1}); err != nil {
			return backend.VolumeInfo{}, err
		}
	}
	if s.Version >= backend.MaxVersion {
		return backend.VolumeInfo{}, fmt.Errorf("%w: a volume gets at most %d snapshots in its life: go on with a `volume copy`", backend.ErrInvalid, backend.MaxVersion-1)
	}
	v.Version = s.Version + 1
	if err := store.PutVolume(tx, v); err != nil {
		return backend.VolumeInfo{}, err
	}
	return s.Info(v), store.PutSnapshot(tx, s)
}

// isAtLimit reports whether a volume that has the snapshots others must be refused one more with this name. The
// snapshots of its mirror have their own reserve, so that users cannot stop the mirror. There is no reserve while a
// chunkserver runs 0.5.0, which refuses a step that lists so many snapshots.
func (m *MDS) isAtLimit(v *store.Volume, name string, others []store.Snapshot) bool {
	if v.Mirror.ID == "" || m.snapshots != nil && m.ClusterVersion() < version.Release6 {
		return len(others) >= backend.MaxSnapshots
	}
	isRound := func(name string) bool { return pairing.Snapshot{Name: name}.IsRound() }
	ofUsers := 0
	for _, s := range others {
		if s.Hidden || !isRound(s.Name) {
			ofUsers++
		}
	}
	return len(others) >= backend.MaxStoredSnapshots || ofUsers >= backend.MaxSnapshots && !isRound(name) && !pairing.IsSealName(name)
}

// tooManySnapshots is the error for a volume that has backend.MaxSnapshots. Users cannot list the snapshots that stay
// only for clones, so it counts these, and says how to release them.
func tooManySnapshots(all []store.Snapshot) error {
	forClones := 0
	for _, s := range all {
		if s.Hidden && s.Clones > 0 {
			forClones++
		}
	}
	if forClones == 0 {
		return fmt.Errorf("%w: a volume has at most %d snapshots: remove some with `volume snapshot rm`", backend.ErrInvalid, backend.MaxSnapshots)
	}
	return fmt.Errorf("%w: a volume has at most %d snapshots, and %d of them are kept only for clones, which may be in the recycle bin: "+
		"remove snapshots, flatten clones, or purge the clones in `volume recycled` with `volume recover` and `volume rm --purge`", backend.ErrInvalid, backend.MaxSnapshots, forClones)
}

// volumeOfSnapshot returns the volume that the name of a snapshot begins with.
func volumeOfSnapshot(tx store.Txn, name string) (v *store.Volume, snapshot string, err error) {
	volume, snapshot, ok := backend.SplitSnapshot(name)
	if !ok {
		return nil, "", fmt.Errorf("%w: write VOLUME@SNAPSHOT", backend.ErrInvalid)
	}
	if volume, err = store.CleanName(volume); err != nil {
		return nil, "", err
	}
	if err := store.CheckSnapshotName(snapshot); err != nil {
		return nil, "", err
	}
	v, err = findVolume(tx, volume)
	return v, snapshot, err
}

// FinishSnapshots notes that snapshots are complete.
func (m *MDS) FinishSnapshots(ctx context.Context, ids []backend.VolumeID) error {
	return m.eachSnapshot(ctx, ids, func(tx store.Txn, s *store.Snapshot) error {
		s.Creating = false
		return store.PutSnapshot(tx, s)
	})
}

// ForgetSnapshots deletes what is stored about snapshots.
func (m *MDS) ForgetSnapshots(ctx context.Context, ids []backend.VolumeID) error {
	err := m.eachSnapshot(ctx, ids, forgetSnapshot)
	if err == nil {
		m.sourceReleased()
	}
	return err
}

// forgetSnapshot deletes a snapshot, which may have been the last to need the source of its volume.
func forgetSnapshot(tx store.Txn, s *store.Snapshot) error {
	v, err := store.GetVolume(tx, s.Volume)
	if err != nil {
		return err
	}
	if err := store.DeleteSnapshot(tx, s); err != nil {
		return err
	}
	return releaseUnusedSource(tx, v)
}

func (m *MDS) eachSnapshot(ctx context.Context, ids []backend.VolumeID, change func(store.Txn, *store.Snapshot) error) error {
	return m.db.Update(ctx, func(tx store.Txn) error {
		for _, id := range ids {
			_, s, err := store.GetSnapshot(tx, id)
			if err != nil {
				return err
			}
			if err := change(tx, s); err != nil {
				return err
			}
		}
		return nil
	})
}

// Snapshot looks a snapshot up by its name. It returns ErrNotFound if there is none.
func (m *MDS) Snapshot(ctx context.Context, name string) (info backend.VolumeInfo, err error) {
	err = m.db.View(ctx, func(tx store.Txn) error {
		v, snapshot, err := volumeOfSnapshot(tx, name)
		if err != nil {
			return err
		}
		all, err := m.infosOfSnapshots(tx, v)
		if err != nil {
			return err
		}
		for _, info = range all {
			if info.Name == v.Name+"@"+snapshot {
				return nil
			}
		}
		return fmt.Errorf("%w: `volume snapshot list %s` lists those of the volume", backend.ErrNotFound, v.Name)
	})
	if err != nil {
		return backend.VolumeInfo{}, fmt.Errorf("snapshot %.80q: %w", name, err)
	}
	return info, nil
}

// infosOfSnapshots describes the complete snapshots of a volume, oldest first.
func (m *MDS) infosOfSnapshots(tx store.Txn, v *store.Volume) (infos []backend.VolumeInfo, err error) {
	snapshots, err := store.SnapshotsOf(tx, v.ID)
	for _, s := range snapshots {
		if s.Named() {
			infos = append(infos, m.describeSnapshot(v, &s))
		}
	}
	return infos, err
}

// ListSnapshots lists the snapshots of an active volume, oldest first; "" for those of all, and DIRECTORY/ for those below it.
func (m *MDS) ListSnapshots(ctx context.Context, volume string) (infos []backend.VolumeInfo, err error) {
	return m.snapshotsFrom(ctx, volume, "", math.MaxInt)
}

// snapshotsFrom is ListSnapshots for the volumes from a name on. It stops after the volume with which it has enough
// snapshots.
func (m *MDS) snapshotsFrom(ctx context.Context, volume, from string, enough int) (infos []backend.VolumeInfo, err error) {
	err = m.db.View(ctx, func(tx store.Txn) error {
		add := func(v *store.Volume) (bool, error) {
			of, err := m.infosOfSnapshots(tx, v)
			infos = append(infos, of...)
			return len(infos) < enough, err
		}
		if volume == "" || strings.HasSuffix(volume, "/") {
			return scanVolumes(tx, strings.Trim(volume, "/"), from, func(id backend.VolumeID) (bool, error) {
				if has, err := store.HasSnapshots(tx, id); !has { // decoding the volume would cost most of the time
					return true, err
				}
				v, err := store.GetVolume(tx, id)
				if err != nil {
					return false, err
				}
				return add(v)
			})
		}
		v, err := namedVolume(tx, volume)
		if err == nil {
			_, err = add(v)
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("list snapshots of %.80q: %w", volume, err)
	}
	return infos, nil
}

func namedVolume(tx store.Txn, name string) (*store.Volume, error) {
	name, err := store.CleanName(name)
	if err != nil {
		return nil, err
	}
	return findVolume(tx, name)
}

// Versions returns the versions of all volumes that ever had a snapshot, those in the recycle bin
// too. Snapshots that are being made count.
func (m *MDS) Versions(ctx context.Context) (of map[backend.VolumeID]Versions, err error) {
	return m.versionsIn(ctx, new(worklist))
}

// ChangedVersions is Versions for the given volumes, and for those whose versions may have changed since its last
// call. The first call returns all. It is for the chunk store of one machine.
func (m *MDS) ChangedVersions(ctx context.Context, also ...backend.VolumeID) (map[backend.VolumeID]Versions, error) {
	m.db.reversioned.add(also...)
	return m.versionsIn(ctx, &m.db.reversioned)
}

func (m *MDS) versionsIn(ctx context.Context, list *worklist) (map[backend.VolumeID]Versions, error) {
	of := make(map[backend.VolumeID]Versions)
	err := list.review(ctx, m.db, func(tx store.Txn, v *store.Volume) (bool, error) {
		if v.Version == 0 {
			return false, nil
		}
		snapshots, err := store.SnapshotsOf(tx, v.ID)
		versions := Versions{Head: v.Version, Links: v.Links}
		if v.Origin != nil && v.Origin.Source != 0 {
			versions.Snapshots, versions.Clone = []uint32{backend.CloneBase}, true
		}
		for _, s := range snapshots {
			versions.Snapshots = append(versions.Snapshots, s.Version)
		}
		of[v.ID] = versions
		return false, err
	})
	if err != nil {
		return nil, fmt.Errorf("versions of the volumes: %w", err)
	}
	return of, nil
}

// ForgetUnfinished deletes, on one machine, the snapshots that were removed or whose creator has died. The caller must
// ensure that no snapshot is being made.
func (m *MDS) ForgetUnfinished(ctx context.Context) error {
	for { // one of them may have been the last to need a source that was removed
		ids, err := m.unreadySnapshots(ctx)
		if err != nil || len(ids) == 0 {
			return err
		}
		if err := m.ForgetSnapshots(ctx, ids); err != nil && !errors.Is(err, backend.ErrNotFound) { // purged meanwhile
			return err
		}
	}
}

// MarkRollback records that a rollback has begun or ended, as backend.Snapshots describes it.
func (m *MDS) MarkRollback(ctx context.Context, id backend.VolumeID, epoch backend.Epoch, underWay bool) error {
	return m.db.Update(ctx, func(tx store.Txn) error {
		v, err := store.GetVolume(tx, id)
		if err == nil {
			err = checkEpoch(v, epoch)
		}
		if err == nil && v.Mirror.Secondary {
			err = pairing.ErrSecondary
		}
		if err == nil && underWay {
			err = cmp.Or(checkAccepted(tx), checkPartial(tx, v))
		}
		if err == nil && underWay && !v.RollingBack { // a reader may have come since the open
			err = m.checkUnused(tx, v, v.Lease.Owner())
		}
		if err != nil {
			return fmt.Errorf("roll back %v: %w", id, err)
		}
		v.RollingBack = underWay
		return store.PutVolume(tx, v)
	})
}
