package mds

import (
	"context"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// Describe returns a volume in any state, or a snapshot. For a snapshot that users do not see, it returns the zero value.
func (m *MDS) Describe(ctx context.Context, id backend.VolumeID) (backend.VolumeInfo, error) {
	return store.Read(ctx, m.db, func(tx store.Txn) (info backend.VolumeInfo, err error) {
		if _, version := id.Split(); version != 0 {
			v, s, err := store.GetSnapshot(tx, id)
			if err != nil || !s.Named() {
				return info, err
			}
			return m.describeSnapshot(v, s), nil
		}
		v, err := store.GetVolume(tx, id)
		if err != nil {
			return info, err
		}
		return m.describe(v), nil
	})
}
