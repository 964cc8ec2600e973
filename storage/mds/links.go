package mds

import (
	"context"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// On one machine, a rollback is a link in the record of its volume. The chunk store gets the links with the Versions.

// AddLink does the metadata's part of backend.Linker.
func (m *MDS) AddLink(ctx context.Context, to backend.VolumeID, epoch backend.Epoch) error {
	id, version := to.Split()
	defer m.wakeReaper()
	return m.changeLinks(ctx, id, func(tx store.Txn, v *store.Volume) error {
		if err := checkEpoch(v, epoch); err != nil {
			return err
		}
		if version != 0 {
			if _, _, err := readySnapshot(tx, to); err != nil {
				return err
			}
		}
		return addLink(tx, v, version)
	})
}

// addLink gives a volume a new version that is based on the version to, or is empty for 0. The caller stores v.
func addLink(tx store.Txn, v *store.Volume, to uint32) error {
	if v.Version >= backend.MaxVersion {
		return fmt.Errorf("%w: a volume gets at most %d snapshots and rollbacks in its life: go on with a `volume copy`", backend.ErrInvalid, backend.MaxVersion-1)
	}
	v.Version++
	v.Links = append(v.Links, backend.Link{From: v.Version, To: to})
	return store.ClaimForSnapshots(tx)
}

// ForgetLinks removes links that skip no layer any more.
func (m *MDS) ForgetLinks(ctx context.Context, id backend.VolumeID, idle []backend.Link) error {
	return m.changeLinks(ctx, id, func(_ store.Txn, v *store.Volume) error {
		v.Links = slices.DeleteFunc(v.Links, func(l backend.Link) bool { return slices.Contains(idle, l) })
		return nil
	})
}

func (m *MDS) changeLinks(ctx context.Context, id backend.VolumeID, change func(store.Txn, *store.Volume) error) error {
	defer m.db.reversioned.add(id) // also after an error, because the change may have been committed
	return m.db.Update(ctx, func(tx store.Txn) error {
		v, err := store.GetVolume(tx, id)
		if err == nil {
			err = change(tx, v)
		}
		if err != nil {
			return err
		}
		return store.PutVolume(tx, v)
	})
}
