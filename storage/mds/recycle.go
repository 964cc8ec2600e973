package mds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// deleteBatch is how many segments of a purged volume one transaction deletes.
const deleteBatch = 64

// RemoveVolume implements backend.Meta.
func (m *MDS) RemoveVolume(ctx context.Context, name string) (backend.VolumeInfo, error) {
	if m.namesSnapshot(name) {
		return backend.VolumeInfo{}, fmt.Errorf("%w: %.80q is a snapshot: `volume snapshot rm` removes it", backend.ErrInvalid, name)
	}
	name, err := store.CleanName(name)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	info, err := m.updateVolumeOnce(ctx, store.RemoveRequest, func(tx store.Txn) (*store.Volume, error) {
		v, err := findVolume(tx, name)
		if err != nil {
			return nil, err
		}
		if v.Mirror.ID != "" {
			return nil, fmt.Errorf("%w: it has a mirror: end that with `volume mirror rm` first", backend.ErrBusy)
		}
		if err := m.endLease(tx, v); err != nil {
			return nil, err
		}
		if err := unlink(tx, name); err != nil {
			return nil, err
		}
		if err := m.recycle(tx, v); err != nil {
			return nil, err
		}
		return v, store.PutVolume(tx, v)
	})
	if err != nil {
		return info, fmt.Errorf("remove volume %q: %w", name, err)
	}
	return info, nil
}

// Recycled implements backend.Meta. A volume stays in the list until PurgeDone.
func (m *MDS) Recycled(ctx context.Context) ([]backend.VolumeInfo, error) {
	volumes, err := m.recycled(ctx)
	return each.Map(volumes, m.describe), err
}

func (m *MDS) recycled(ctx context.Context) (volumes []*store.Volume, err error) {
	volumes, err = store.Read(ctx, m.db, store.Recycled)
	if err != nil {
		return nil, fmt.Errorf("list the recycle bin: %w", err)
	}
	return volumes, nil
}

// RecoverVolume implements backend.Meta.
func (m *MDS) RecoverVolume(ctx context.Context, id backend.VolumeID, newName string) (backend.VolumeInfo, error) {
	if newName != "" {
		var err error
		if newName, err = store.CleanName(newName); err != nil {
			return backend.VolumeInfo{}, err
		}
	}
	info, err := m.updateVolumeOnce(ctx, store.RecoverRequest, func(tx store.Txn) (*store.Volume, error) {
		v, err := getRecycled(tx, id)
		if err != nil {
			return nil, err
		}
		if v.State == store.VolumePurging {
			return nil, fmt.Errorf("%w: its data is being deleted: it cannot come back", backend.ErrBusy)
		}
		if err := joinTenant(tx, v, cmp.Or(newName, v.Name)); err != nil {
			return nil, err
		}
		v.Name = cmp.Or(newName, v.Name)
		if err := link(tx, v.Name, id); err != nil {
			return nil, fmt.Errorf("name %q: %w", v.Name, err)
		}
		if err := leaveBin(tx, v); err != nil {
			return nil, err
		}
		return v, store.PutVolume(tx, v)
	})
	if err != nil {
		return info, fmt.Errorf("recover %s: %w", id, err)
	}
	return info, nil
}

// getRecycled returns a volume that is in the recycle bin or being purged.
func getRecycled(tx store.Txn, id backend.VolumeID) (*store.Volume, error) {
	v, err := store.GetVolume(tx, id)
	if err == nil && v.State == backend.VolumeActive {
		err = fmt.Errorf("%w: it is active as %q: remove it first", backend.ErrInvalid, v.Name)
	}
	return v, err
}

// PurgeVolume implements backend.Meta. From here on the volume cannot be
// recovered. It may be called again, until PurgeDone.
func (m *MDS) PurgeVolume(ctx context.Context, id backend.VolumeID) ([]backend.Segment, error) {
	m.purgedByCaller.Store(id, m.now()) // first, as the purger may see the mark at once
	if err := m.markPurging(ctx, id, anyTime); err != nil {
		m.purgedByCaller.Delete(id)
		m.WakePurger() // it frees what no clone reads
		return nil, err
	}
	return m.Segments(ctx, id)
}

// anyTime lets every recycled volume be purged.
func anyTime(store.Txn, *store.Volume) error { return nil }

// markPurging makes a volume unrecoverable, if allowed accepts it. If its chunks must stay for clones, it returns
// ErrBusy after marking the volume, and the purger continues later.
func (m *MDS) markPurging(ctx context.Context, id backend.VolumeID, allowed func(store.Txn, *store.Volume) error) error {
	var needed error
	err := m.db.Update(ctx, func(tx store.Txn) error {
		v, err := getRecycled(tx, id)
		if err != nil {
			return err
		}
		if restored, err := store.GetRestored(tx); err != nil {
			return err
		} else if restored != nil {
			return fmt.Errorf("%w: the metadata were restored, and nothing is purged before `curve-nbd mds accept-restore`", backend.ErrBusy)
		}
		needed = checkNoClones(v)
		if err := allowed(tx, v); err != nil || v.State == store.VolumePurging {
			return err
		}
		if err := backend.CheckUnlocked("a snapshot of it", m.lockedUntil(v.LockEnd)); err != nil {
			return err
		}
		v.State = store.VolumePurging
		return store.PutVolume(tx, v)
	})
	if err = cmp.Or(err, needed); err == nil {
		err = cmp.Or(m.mover.discardCopies(ctx, id, anyVolume), m.mover.freeSpare(ctx, id, anyVolume))
	}
	if err != nil {
		return fmt.Errorf("purge %s: %w", id, err)
	}
	return nil
}

// PurgeDone implements backend.Meta. A volume that is gone already is no error, so that two
// callers may purge at once.
func (m *MDS) PurgeDone(ctx context.Context, id backend.VolumeID) error {
	for done := false; !done; {
		err := m.db.Update(ctx, func(tx store.Txn) (err error) {
			done, err = deletePart(tx, id)
			return err
		})
		if err != nil {
			return fmt.Errorf("forget purged %s: %w", id, err)
		}
	}
	m.purgedByCaller.Delete(id)
	m.sourceReleased()
	return nil
}

// deletePart deletes a batch of a volume's segments. The volume's record goes with the last batch, so after a crash the
// volume can be purged again.
func deletePart(tx store.Txn, id backend.VolumeID) (done bool, err error) {
	hash, err := store.HashVolume(tx, id)
	if err != nil {
		return false, err
	}
	if last, err := store.VolumeIDs.Last(tx); err != nil || (hash == 0 && uint64(id) <= last && id != 0) {
		return true, err // ids are not reused: the volume existed and was deleted
	}
	v, err := getRecycled(tx, id)
	if err != nil {
		return false, err
	}
	if v.State != store.VolumePurging {
		return false, fmt.Errorf("%w: it is in the recycle bin and may still be recovered: call PurgeVolume first", backend.ErrInvalid)
	}
	if err := checkNoClones(v); err != nil {
		return false, err
	}
	var segments []store.SegmentID
	freed := map[backend.CopysetID]int64{}
	err = store.ScanSegments(tx, store.SegmentID{Volume: id}, func(at store.SegmentID, chunks []backend.ChunkRef) (bool, error) {
		if at.Volume != id {
			return false, nil
		}
		segments = append(segments, at)
		for _, c := range chunks {
			freed[c.Copyset]++
		}
		return len(segments) < deleteBatch, nil
	})
	if err != nil {
		return false, err
	}
	for _, at := range segments {
		if err := store.DeleteSegment(tx, at); err != nil {
			return false, err
		}
	}
	if err := subtractChunks(tx, freed); err != nil || len(segments) == deleteBatch {
		return false, err
	}
	snapshots, err := store.SnapshotsOf(tx, id)
	if err != nil {
		return false, err
	}
	for _, s := range snapshots {
		if err := store.DeleteSnapshot(tx, &s); err != nil {
			return false, err
		}
	}
	if err := errors.Join(releaseSource(tx, v), store.DeleteRecycled(tx, v), setRecord(tx, attach.EntryKey(id), nil)); err != nil {
		return false, err
	}
	return true, store.DeleteVolume(tx, id)
}

// subtractChunks takes deleted chunks off the counts of their copysets. On one machine
// nothing is counted.
func subtractChunks(tx store.Txn, deleted map[backend.CopysetID]int64) error {
	for _, id := range slices.Sorted(maps.Keys(deleted)) {
		n, err := store.ChunkCount(tx, id)
		if err != nil {
			return err
		}
		if n == 0 {
			continue
		}
		if err := store.PutChunkCount(tx, id, max(n-deleted[id], 0)); err != nil {
			return err
		}
	}
	return nil
}
