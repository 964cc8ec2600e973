package mds

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// A snapshot counts its clones. While it has any, removing it only hides it, and its volume stays in the recycle bin
// (see shrink.go). A clone stops counting when it is purged, or when it is flattened and none of its snapshots needs
// the source.

// CloneVolume implements backend.Clones.
func (m *MDS) CloneVolume(ctx context.Context, snapshot backend.VolumeID, name string) (backend.VolumeInfo, error) {
	return m.cloneSnapshot(ctx, snapshot, backend.VolumeSpec{Name: name}, false)
}

// CloneKept implements backend.KeptSources.
func (m *MDS) CloneKept(ctx context.Context, snapshot backend.VolumeID, name string) (backend.VolumeInfo, error) {
	return m.cloneSnapshot(ctx, snapshot, backend.VolumeSpec{Name: name}, true)
}

// KeptSources implements backend.KeptSources.
func (m *MDS) KeptSources(ctx context.Context, volume backend.VolumeID) (kept []backend.VolumeInfo, err error) {
	err = m.db.View(ctx, func(tx store.Txn) error {
		v, err := store.GetVolume(tx, volume)
		if err != nil {
			return err
		}
		all, err := store.SnapshotsOf(tx, volume)
		kept = nil
		for _, s := range all {
			if s.Ready() && s.Hidden && s.Clones > 0 {
				kept = append(kept, s.Info(v))
			}
		}
		return err
	})
	return kept, err
}

// cloneSnapshot clones a snapshot. With kept, that may be one which is only kept for its clones. Of spec, it uses Name, Encrypt
// and Pool. With pool "", the clone is in the pool of its source.
func (m *MDS) cloneSnapshot(ctx context.Context, snapshot backend.VolumeID, spec backend.VolumeSpec, kept bool) (backend.VolumeInfo, error) {
	usable := (*store.Snapshot).Named
	if kept {
		usable = (*store.Snapshot).Ready
	}
	return m.createClone(ctx, spec.Name, func(tx store.Txn, v *store.Volume) (bool, error) {
		source, err := retainSource(tx, snapshot, usable)
		if err != nil {
			return false, err
		}
		v.Size, v.Geometry, v.Origin = source.Size, source.Geometry, &store.Origin{Source: snapshot, Name: source.Name}
		v.Pool = backend.PoolKey(cmp.Or(spec.Pool, source.Pool))
		return spec.Encrypt || source.Encrypted(), nil
	})
}

// maxBackupName has room for the name of a volume, and the id of one of its backups.
const maxBackupName = 512

// CloneBackup implements backend.Clones.
func (m *MDS) CloneBackup(ctx context.Context, spec backend.VolumeSpec, backup string, access []byte) (backend.VolumeInfo, error) {
	geometry := spec.Geometry.WithDefaults()
	err := geometry.Validate()
	if err == nil {
		err = store.CheckSize(spec.Size, geometry)
	}
	if len(backup) > maxBackupName || len(access) > backend.MaxRecordData {
		err = fmt.Errorf("%w: the name of the backup, or that of its place, is too long", backend.ErrInvalid)
	}
	if err != nil {
		return backend.VolumeInfo{}, fmt.Errorf("create clone %.80q: %w", spec.Name, err)
	}
	return m.createClone(ctx, spec.Name, func(tx store.Txn, v *store.Volume) (bool, error) {
		v.Size, v.Geometry, v.Origin = spec.Size, geometry, &store.Origin{Source: backend.FromBackup, Name: backup}
		v.Pool = backend.PoolKey(spec.Pool)
		if m.snapshots == nil { // on one machine, these may be the first layers
			if err := store.ClaimForSnapshots(tx); err != nil {
				return false, err
			}
		}
		return spec.Encrypt, cmp.Or(checkAccepted(tx), replaceBackupRecord(tx, v.ID, &backend.Record{Data: access}))
	})
}

// createClone creates a clone. describe sets its size, geometry and origin.
func (m *MDS) createClone(ctx context.Context, name string, describe describer) (backend.VolumeInfo, error) {
	name, err := store.CleanName(name)
	if err == nil {
		err = m.AwaitWitnesses(ctx) // the witnesses may show that ids must be skipped
	}
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	return m.create(ctx, "clone", name, func(tx store.Txn, v *store.Volume) (bool, error) {
		v.Version = backend.CloneBase + 1
		return describe(tx, v)
	})
}

// replaceBackupRecord stores the data of next as the backend.BackupRecord of a clone; nil deletes the record.
func replaceBackupRecord(tx store.Txn, clone backend.VolumeID, next *backend.Record) error {
	return setRecord(tx, backend.BackupRecord(clone), next)
}

// setRecord stores the data of next under a key, regardless of the present version. nil deletes the record.
func setRecord(tx store.Txn, key string, next *backend.Record) error {
	old, err := store.GetRecord(tx, key)
	if err != nil || old.Version == 0 && next == nil { // restored metadata may lack it
		return err
	}
	version, err := store.RecordVersions.Take(tx, 1)
	if err != nil {
		return err
	}
	if next != nil {
		next.Key, next.Version = old.Key, version
	}
	return store.ReplaceRecord(tx, old, next)
}

// retainSource counts one more clone of a snapshot.
func retainSource(tx store.Txn, id backend.VolumeID, usable func(*store.Snapshot) bool) (backend.VolumeInfo, error) {
	v, s, err := store.GetSnapshot(tx, id)
	if err == nil && (!usable(s) || v.State != backend.VolumeActive) {
		err = fmt.Errorf("%w: the snapshot was removed", backend.ErrNotFound)
	}
	if err == nil {
		err = cmp.Or(checkAccepted(tx), checkChain(tx, s.Info(v)))
	}
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	v.Clones++
	s.Clones++
	return s.Info(v), errors.Join(store.PutVolume(tx, v), store.PutSnapshot(tx, s))
}

// checkChain refuses a source whose own sources go too deep, or cannot all be read.
func checkChain(tx store.Txn, source backend.VolumeInfo) error {
	for depth, id := 1, source.Source; id != 0; depth++ {
		if depth == backend.MaxSourceDepth {
			volume, _, _ := backend.SplitSnapshot(source.Name)
			return fmt.Errorf("%w: clones of clones go %d deep at most: run `volume flatten %s`, and clone a snapshot from after that; `volume copy` works at any depth",
				backend.ErrInvalid, depth, volume)
		}
		v, s, err := store.GetSnapshot(tx, id)
		if err != nil {
			return err
		}
		if !s.Ready() {
			return fmt.Errorf("%w: a restore of the metadata has lost %s, on which this snapshot depends: restore a backup instead", backend.ErrIO, s.Info(v).Name)
		}
		id = s.Info(v).Source
	}
	return nil
}

// Source implements backend.Clones.
func (m *MDS) Source(ctx context.Context, snapshot backend.VolumeID) (info backend.VolumeInfo, err error) {
	err = m.db.View(ctx, func(tx store.Txn) error {
		v, s, err := readySnapshot(tx, snapshot)
		if err == nil {
			info = s.Info(v)
			info.Epoch = 1
		}
		return err
	})
	return info, err
}

// DetachSource implements backend.Clones.
func (m *MDS) DetachSource(ctx context.Context, id backend.VolumeID, epoch backend.Epoch) error {
	err := m.db.Update(ctx, func(tx store.Txn) error {
		v, err := store.GetVolume(tx, id)
		if err == nil {
			err = checkEpoch(v, epoch)
		}
		if err != nil {
			return err
		}
		return detach(tx, v)
	})
	if err != nil {
		return fmt.Errorf("detach %v from its source: %w", id, err)
	}
	m.sourceReleased()
	return nil
}

// detach records that v no longer needs its source, if it is a clone.
func detach(tx store.Txn, v *store.Volume) error {
	if v.Origin == nil || v.Origin.FlatFrom != 0 {
		return nil
	}
	v.Origin.FlatFrom = v.Version
	return errors.Join(store.PutVolume(tx, v), releaseUnusedSource(tx, v))
}

// releaseUnusedSource releases the source of v if no version of v needs it.
func releaseUnusedSource(tx store.Txn, v *store.Volume) error {
	if v.Origin == nil || v.Origin.FlatFrom == 0 {
		return nil
	}
	snapshots, err := store.SnapshotsOf(tx, v.ID)
	if err != nil || len(snapshots) > 0 && snapshots[0].Version < v.Origin.FlatFrom {
		return err
	}
	if err := releaseSource(tx, v); err != nil {
		return err
	}
	v.Origin.Source = 0
	return store.PutVolume(tx, v)
}

// releaseSource undoes retainSource, if clone has a source. Call sourceReleased after the transaction.
func releaseSource(tx store.Txn, clone *store.Volume) error {
	if clone.Origin == nil || clone.Origin.Source == 0 {
		return nil
	}
	if clone.Origin.Source == backend.FromBackup {
		return replaceBackupRecord(tx, clone.ID, nil)
	}
	v, s, err := store.GetSnapshot(tx, clone.Origin.Source)
	if err != nil {
		return err
	}
	v.Clones--
	s.Clones--
	if s.Hidden {
		s.Drop()
	}
	return errors.Join(store.PutVolume(tx, v), store.PutSnapshot(tx, s))
}

// sourceReleased wakes the reaper and the purger, which may now be able to delete what a clone has needed.
func (m *MDS) sourceReleased() {
	m.wakeReaper()
	m.WakePurger()
}

func checkNoClones(v *store.Volume) error {
	if v.Clones > 0 {
		return errCloned
	}
	return nil
}

var errCloned = fmt.Errorf("%w: what its clones read stays until they are flattened or purged", backend.ErrBusy)
