package mds

import (
	"context"
	"errors"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// A volume that restored metadata have in the recycle bin may have been recovered after the backup, and no copyset
// would know. So it is held: it does not expire until an operator recovers it, purges it or gives it up.

// heldVolumes lists the volumes that are held, with their sizes.
func (m *MDS) heldVolumes(ctx context.Context) ([]backend.KeptData, error) {
	return store.Read(ctx, m.db, func(tx store.Txn) (held []backend.KeptData, _ error) {
		volumes, err := store.Recycled(tx)
		for i := 0; i < len(volumes) && err == nil; i++ {
			var s store.Standing
			v := volumes[i]
			s, err = store.GetStanding(tx, v.ID)
			if s.Held && v.State == backend.VolumeRecycled {
				held = append(held, backend.KeptData{Volume: v.ID, Name: v.Name, Bytes: v.Size})
			}
		}
		return held, err
	})
}

// leaveBin takes a volume out of the recycle bin. If nobody has opened it since a restore that is not accepted, its
// next open must compare it with the copysets. The caller stores v.
func leaveBin(tx store.Txn, v *store.Volume) error {
	r, err := store.GetRestored(tx)
	if err = errors.Join(err, store.DeleteRecycled(tx, v)); err != nil {
		return err
	}
	v.State, v.RecycledAt = backend.VolumeActive, 0
	v.Restored = v.Restored || r != nil && v.Floor != 0
	return store.ChangeStanding(tx, v.ID, func(s *store.Standing) { s.Held = false })
}

// ReleaseHeld ends the hold on some volumes. Their time in the recycle bin starts again.
func (m *MDS) ReleaseHeld(ctx context.Context, ids []backend.VolumeID) error {
	defer m.WakePurger()
	for _, id := range ids {
		err := m.db.Update(ctx, func(tx store.Txn) error {
			if s, err := store.GetStanding(tx, id); err != nil || !s.Held {
				return err
			}
			return errors.Join(m.recycleAnew(tx, id), store.ChangeStanding(tx, id, func(s *store.Standing) { s.Held = false }))
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// recycleAnew gives a volume its whole time in the recycle bin again, if it is there.
func (m *MDS) recycleAnew(tx store.Txn, id backend.VolumeID) error {
	v, err := store.GetVolume(tx, id)
	if err != nil || v.State != backend.VolumeRecycled {
		return err
	}
	if err := store.DeleteRecycled(tx, v); err != nil {
		return err
	}
	return errors.Join(m.recycle(tx, v), store.PutVolume(tx, v))
}
