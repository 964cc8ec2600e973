package mds

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/storekey"
)

// Volumes may have been created, renamed, flattened or moved since the backup of the metadata. A gateway that resumes
// its open describes the volume as it is now, and the restored metadata adopt that description. An unknown volume is
// adopted only if the restore has skipped its id, and only until the restore is accepted.

// isNewerVolume reports whether a volume that restored metadata do not know may have been created after their backup.
func isNewerVolume(tx store.Txn, id backend.VolumeID) (bool, error) {
	r, err := store.GetRestored(tx)
	return err == nil && r != nil && id > r.VolumesAfter && id <= r.VolumesUpTo, err
}

// getOpenVolume is store.GetVolume for a caller that has the volume open. It returns ifNewer in place of
// ErrNotFound while the volume may still be adopted.
func getOpenVolume(tx store.Txn, id backend.VolumeID, ifNewer error) (*store.Volume, error) {
	v, err := store.GetVolume(tx, id)
	if !errors.Is(err, backend.ErrNotFound) {
		return v, err
	}
	if newer, failed := isNewerVolume(tx, id); !newer {
		return nil, cmp.Or(failed, err)
	}
	return nil, fmt.Errorf("%w: %v is newer than the restored metadata, and no gateway has told them of it yet", ifNewer, id)
}

// adoptVolume stores a volume that was created after the backup, without segments.
func adoptVolume(tx store.Txn, r backend.Resumption) (*store.Volume, error) {
	if newer, err := isNewerVolume(tx, r.Volume); !newer || r.Opened.ID != r.Volume {
		return nil, cmp.Or(err, fmt.Errorf("%w: the metadata do not know the volume", backend.ErrStaleEpoch))
	}
	of := r.Opened
	name, err := store.CleanName(of.Name)
	if err = cmp.Or(err, of.Geometry.Validate(), store.CheckQoS(of.QoS)); err != nil {
		return nil, err
	}
	if err := store.CheckSize(of.Size, of.Geometry); err != nil {
		return nil, err
	}
	floor, err := store.SessionIDs.Last(tx) // the restore has skipped as many sessions as epochs
	if err != nil {
		return nil, err
	}
	v := &store.Volume{
		ID: r.Volume, Size: of.Size, Geometry: of.Geometry, QoS: of.QoS, State: backend.VolumeActive, CreatedAt: of.CreatedAt.UnixNano(),
		Lease: store.NewLease(r.Owner), Unclosed: true, Floor: backend.Epoch(floor), Restored: true, Partial: of.Partial, Pool: of.Pool,
	}
	if len(of.WrappedKey) > storekey.MaxWrapped {
		return nil, fmt.Errorf("%w: a wrapped key of %d bytes", backend.ErrInvalid, len(of.WrappedKey))
	}
	if of.Encrypted() {
		if err := store.SetWrappedKey(tx, v, of.WrappedKey); err != nil {
			return nil, err
		}
	}
	if err := adoptOrigin(tx, v, r); err != nil {
		return nil, err
	}
	if err := linkFirstFree(tx, v, name); err != nil {
		return nil, err
	}
	return v, store.PutVolume(tx, v)
}

// adoptOrigin sets the origin of an adopted volume, if that was created as a clone.
func adoptOrigin(tx store.Txn, v *store.Volume, r backend.Resumption) error {
	if r.Opened.Source == 0 && !r.Opened.Cloned {
		return nil
	}
	v.Version, v.Origin = backend.CloneBase+1, &store.Origin{Name: r.Opened.SourceName}
	if r.Opened.Source == 0 || r.Flattened {
		v.Origin.FlatFrom = v.Version
		return nil
	}
	if r.Opened.Source == backend.FromBackup { // with an empty record, until somebody repeats the restore
		v.Origin.Source = backend.FromBackup
		return replaceBackupRecord(tx, v.ID, &backend.Record{})
	}
	of, source, err := readySnapshot(tx, r.Opened.Source)
	switch {
	case errors.Is(err, backend.ErrNotFound):
		return fmt.Errorf("%w: its source %.80q is newer than the metadata too: copy the volume out through NBD before `curve-nbd mds accept-restore`",
			backend.ErrNotSupported, r.Opened.SourceName)
	case err != nil:
		return err
	case of.ID >= v.ID:
		return fmt.Errorf("%w: its source %v is newer than itself", backend.ErrInvalid, r.Opened.Source)
	}
	v.Origin.Source = r.Opened.Source
	of.Clones++
	source.Clones++
	return errors.Join(store.PutVolume(tx, of), store.PutSnapshot(tx, source))
}

// adoptChanges repeats a flatten, a move and a rename that happened after the backup. The caller stores v.
func adoptChanges(tx store.Txn, v *store.Volume, r backend.Resumption) error {
	if r.Opened.ID != v.ID {
		return nil
	}
	if r.KnowsPools {
		v.Pool, v.MovingFrom = r.Opened.Pool, r.Opened.MovingFrom
	}
	if r.Opened.Source == 0 || r.Flattened {
		if err := detach(tx, v); err != nil {
			return err
		}
	}
	name, err := store.CleanName(r.Opened.Name)
	if err != nil || name == v.Name {
		return err
	}
	if err := unlink(tx, v.Name); err != nil {
		return err
	}
	if err := vacate(tx, name); err != nil {
		return err
	}
	return linkFirstFree(tx, v, name, v.Name)
}

// vacate frees a name by renaming the volume that has it only in the backup. That volume must have been renamed or
// removed since.
func vacate(tx store.Txn, name string) error {
	v, err := findVolume(tx, name)
	if errors.Is(err, backend.ErrNotFound) {
		return nil
	}
	if err != nil || !v.Restored {
		return err
	}
	if err := unlink(tx, name); err != nil {
		return err
	}
	if err := linkFirstFree(tx, v); err != nil {
		return err
	}
	return store.PutVolume(tx, v)
}

// linkFirstFree gives v the first of some names that is free, or else one made of its id. The caller stores v.
func linkFirstFree(tx store.Txn, v *store.Volume, names ...string) (err error) {
	for _, v.Name = range append(names, fmt.Sprintf("recovered-%d", uint64(v.ID))) {
		if err = link(tx, v.Name, v.ID); !errors.Is(err, backend.ErrExists) {
			break
		}
	}
	return err
}
