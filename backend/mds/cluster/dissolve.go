package cluster

import (
	"context"

	"github.com/opencurve/curve-nbd/backend/mds/internal/txn"
	"github.com/opencurve/curve-nbd/backend/mds/store"
)

// The last disks of a pool could never retire, because no other disk may take their replicas. So a pool with fewer
// remaining disks than replicas takes no more volumes, and once it is empty, its copysets are dissolved. Their records
// stay, since only a record can justify wiping a replica.

// isWindingUp says whether so many disks of a pool retire that its copysets cannot stay.
func (c *Cluster) isWindingUp(v *view) bool {
	left := 0
	for _, s := range c.stored.Load().servers {
		if s.Pool == v.pool && !s.Retiring && !s.Forgotten {
			left++
		}
	}
	return len(v.pools) > 0 && left < v.replicasOfEach()
}

// dissolveIfEmpty dissolves the copysets of a pool that is winding up. Call it with the lock held.
func (c *Cluster) dissolveIfEmpty(ctx context.Context, v *view) error {
	empty, err := txn.Read(ctx, c.db, func(tx store.Txn) (bool, error) {
		for _, record := range v.copysets {
			if chunks, err := store.ChunkCount(tx, record.ID); err != nil || chunks > 0 {
				return false, err
			}
		}
		volumes, err := store.CountVolumesByPool(tx)
		return volumes[v.pool] == 0, err
	})
	if err != nil || !empty {
		return err
	}
	var dissolved []store.Copyset
	for _, record := range v.copysets {
		record.Dissolved = true
		dissolved = append(dissolved, record)
	}
	c.log.Info("the copysets of an empty pool are dissolved, so that its disks can retire", "of", v.title(), "copysets", len(dissolved))
	return c.save(ctx, nil, dissolved)
}
