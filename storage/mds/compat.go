package mds

import (
	"context"
	"errors"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// stampRemovals stores now as the uptime of removal for those of the volumes that have none, because version 0.3.0 has removed
// them.
func (m *MDS) stampRemovals(ctx context.Context, ids []backend.VolumeID, now time.Duration) error {
	return m.db.Update(ctx, func(tx store.Txn) error {
		for _, id := range ids {
			v, err := store.GetVolume(tx, id)
			if errors.Is(err, backend.ErrNotFound) {
				continue
			} else if err != nil {
				return err
			}
			at, err := store.RemovalUptime(tx, v)
			if err == nil && at == 0 {
				err = store.PutRemovalUptime(tx, v, now)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}
