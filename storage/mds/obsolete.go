package mds

import (
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// settleProven frees the garbage of an account. It repeats in the restored metadata the deletions and the flatten that
// the copysets prove. The record of a volume that has lost data is left to the operator.
func (m *MDS) settleProven(ctx context.Context, a *account) error {
	if err := m.freeNewer(ctx, a.id, 1, a.garbage); err != nil { // No open has an epoch below 1, so none is fenced.
		return err
	}
	for _, o := range a.obsolete() {
		if o.Volume == a.id && a.isLost() {
			continue
		}
		if err := m.db.Update(ctx, func(tx store.Txn) error { return m.settle(tx, o) }); err != nil {
			return fmt.Errorf("note that %q was %s: %w", o.Name, o.Fate, err)
		}
		m.log.Info("corrected a record of the restored metadata", "volume", o.Name, "was", string(o.Fate))
	}
	return nil
}

func (m *MDS) settle(tx store.Txn, o backend.ObsoleteRecord) error {
	if _, version := o.Volume.Split(); version != 0 {
		_, s, err := store.GetSnapshot(tx, o.Volume)
		if err != nil {
			return err
		}
		s.Drop()
		return store.PutSnapshot(tx, s)
	}
	v, err := store.GetVolume(tx, o.Volume)
	if err != nil {
		return err
	}
	if o.Fate == backend.FateFlattened {
		return detach(tx, v)
	}
	if v.State == backend.VolumeActive {
		v.RecycledAt = m.now().UnixNano()
		if err := errors.Join(unlink(tx, v.Name), store.PutRecycled(tx, v)); err != nil {
			return err
		}
	}
	v.State, v.Lease, v.Restored = store.VolumePurging, nil, false
	return store.PutVolume(tx, v)
}
