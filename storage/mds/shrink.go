package mds

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// A purged volume cannot be deleted while it has clones, although its user wants none of its data. So the purger
// shrinks it to what the clones read: it rolls the volume back to the newest snapshot that has a clone, and removes the
// snapshots that have none. It does that again when the newest one loses its last clone.

// shrinkMark returns the mark which says that a volume was purged, although its chunks still serve clones. Restored
// metadata learn from it that the volume has lost its contents: see marks.go.
func shrinkMark(id backend.VolumeID, on backend.CopysetID) backend.ChunkRef {
	return backend.ChunkRef{ID: backend.ChunkID(shrinkBit | id), Copyset: on}
}

const shrinkBit = 1 << 58

// shrinkage is the version to which a volume was rolled back, and the number of its clones at that time.
type shrinkage struct {
	version uint32
	clones  int
}

// shrink frees the data of a purged volume that no clone reads. It may be repeated, and does nothing for a volume
// without clones.
func (p *Purger) shrink(ctx context.Context, id backend.VolumeID) error {
	m := p.mds
	var v *store.Volume
	all, err := store.Read(ctx, m.db, func(tx store.Txn) (_ []store.Snapshot, err error) {
		if v, err = store.GetVolume(tx, id); err != nil {
			return nil, err
		}
		all, err := store.SnapshotsOf(tx, id)
		return all, cmp.Or(err, checkAccepted(tx))
	})
	cloned := slices.DeleteFunc(all, func(s store.Snapshot) bool { return s.Clones == 0 })
	if err != nil || len(cloned) == 0 || v.State != store.VolumePurging {
		return err
	}
	newest := cloned[len(cloned)-1]
	// After a restore, clones may count on a snapshot that is lost. Nothing then says what they read.
	due := p.shrunk[id].version != newest.Version && newest.Ready()
	if due && m.snapshots != nil {
		if err := m.revertPurged(ctx, v, id.At(newest.Version)); err != nil {
			return fmt.Errorf("free what no clone reads of %v: %w", id, err)
		}
	}
	// The snapshots go last, or their layers would be merged before they are deleted.
	defer m.wakeReaper()
	if due && m.snapshots == nil {
		err = m.changeLinks(ctx, id, func(tx store.Txn, v *store.Volume) error {
			return cmp.Or(addLink(tx, v, newest.Version), dropUncloned(tx, id))
		})
	} else {
		err = m.db.Update(ctx, func(tx store.Txn) error { return dropUncloned(tx, id) })
	}
	if err == nil {
		p.shrunk[id] = shrinkage{newest.Version, v.Clones}
	}
	return err
}

func dropUncloned(tx store.Txn, id backend.VolumeID) error {
	all, err := store.SnapshotsOf(tx, id)
	for _, s := range all {
		if err == nil && s.Named() && s.Clones == 0 {
			s.Drop()
			err = store.PutSnapshot(tx, &s)
		}
	}
	return err
}

// revertPurged has the copysets revert the chunks that a snapshot has, and delete the other chunks of its volume.
func (m *MDS) revertPurged(ctx context.Context, v *store.Volume, snapshot backend.VolumeID) error {
	reverter, able := m.snapshots.(backend.Reverter)
	if !able || m.mover.fences == nil {
		return nil
	}
	err := cmp.Or(m.mover.discardCopies(ctx, v.ID, anyVolume), m.mover.freeSpare(ctx, v.ID, anyVolume))
	if err != nil {
		return err
	}
	copysets, err := m.copysetsOf(ctx, []backend.VolumeID{v.ID})
	if err != nil || len(copysets[v.ID]) == 0 {
		return err
	}
	marks := each.Map(copysets[v.ID], func(on backend.CopysetID) backend.ChunkRef { return shrinkMark(v.ID, on) })
	if err := m.mover.fence(ctx, marks); err != nil {
		return err
	}
	return m.eachPage(ctx, v.ID, func(page []backend.Segment) error {
		for _, s := range page {
			has, err := store.Read(ctx, m.db, func(tx store.Txn) (bool, error) {
				_, of, err := readySnapshot(tx, snapshot)
				if err != nil {
					return false, err
				}
				return hasSegment(tx, of, s)
			})
			if err != nil {
				return err
			}
			step, cancel := context.WithTimeout(ctx, purgeTimeout)
			if has {
				err = revertChunks(step, reverter, backend.Revert{Snapshot: snapshot, Epoch: backend.PurgedEpoch}, m.Remaining(s.Chunks))
			} else {
				err = m.mover.free(step, v.ID, s.Chunks)
			}
			cancel()
			if err != nil {
				return err
			}
		}
		return nil
	})
}

func revertChunks(ctx context.Context, reverter backend.Reverter, to backend.Revert, chunks []backend.ChunkRef) error {
	return eachCopyset(chunks, func(copyset backend.CopysetID, ids []backend.ChunkID) error {
		r := to
		for r.Chunks = range slices.Chunk(ids, backend.MaxRevertChunks) {
			if err := reverter.Revert(ctx, copyset, r); err != nil {
				return err
			}
		}
		return nil
	})
}

// findShrunk notes in an inventory the volumes that were purged after the backup, and still serve clones.
func (m *mover) findShrunk(ctx context.Context, inv *inventory, copysets []backend.CopysetInfo) error {
	var asked []backend.ChunkRef
	for _, a := range inv.accounts {
		for _, c := range copysets {
			asked = append(asked, shrinkMark(a.id, c.ID))
		}
	}
	marks, err := m.findFenced(ctx, asked)
	for mark := range marks {
		inv.accounts[backend.VolumeID(mark&^shrinkBit)].shrunk = true
	}
	return err
}
