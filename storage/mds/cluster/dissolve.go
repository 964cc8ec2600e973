package cluster

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// The last disks of a pool could never retire, because no other disk may take their replicas. So a pool with fewer
// remaining disks than replicas takes no more volumes, and once it is empty, its copysets are dissolved. Their records
// stay, since only a record can justify wiping a replica.

// isWindingUp reports whether fewer disks of a pool remain than its copysets have replicas.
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
	empty, err := store.Read(ctx, c.db, func(tx store.Txn) (bool, error) {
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
	c.log.Info("the copysets of an empty pool are dissolved, so that its disks can retire", "of", v.title(), "copysets", len(v.copysets))
	return c.dissolve(ctx, v.copysets)
}

func (c *Cluster) dissolve(ctx context.Context, copysets []store.Copyset) error {
	return c.save(ctx, nil, each.Map(copysets, func(record store.Copyset) store.Copyset {
		record.Dissolved = true
		return record
	}))
}

// dissolveLost dissolves those copysets of a chunkserver that have no replica left, so that their pool can continue. It
// refuses while a volume needs them, so it destroys nothing even if the chunkserver was only stopped. It does nothing
// in a cluster without named pools, whose metadata layout cannot store dissolved copysets. Call it with the lock held.
func (c *Cluster) dissolveLost(ctx context.Context, server store.Server) error {
	known := c.stored.Load()
	if why, _, _ := c.whyUnconfirmed(); why != "" || len(known.pools) == 0 || c.now().Sub(c.start) < c.opts.UnstableAfter {
		return nil
	}
	var lost []store.Copyset
	ids := map[backend.CopysetID]bool{}
	c.mu.Lock()
	for _, record := range known.copysets {
		if slices.Contains(record.Peers, server.ID) || c.votesIn(record.ID, server.ID) {
			if r, _ := c.reported[record.ID].recovery(record, c.heardAt(c.now())); r.Survivor == 0 {
				lost, ids[record.ID] = append(lost, record), true
			}
		}
	}
	c.mu.Unlock()
	if len(lost) == 0 {
		return nil
	}
	c.dissolving.Store(&server.Pool)
	defer c.dissolving.Store(nil)
	err := c.db.Update(ctx, func(tx store.Txn) error {
		if restored, err := store.GetRestored(tx); err != nil || restored != nil {
			return cmp.Or(err, fmt.Errorf("%w: the metadata were restored, and may not know what is on it: run `curve-nbd mds accept-restore` first", backend.ErrBusy))
		}
		names, err := store.ReleaseCopysets(tx, ids)
		if err != nil || len(names) == 0 {
			return err
		}
		return fmt.Errorf("%w: %d of its copysets have no running replica, and hold data of %.1000s: start their chunkservers; "+
			"if all of them are lost for good, give these volumes up with `curve-nbd volume rm --purge`, and repeat this command", backend.ErrBusy, len(lost), strings.Join(names, ", "))
	})
	if err != nil {
		return err
	}
	c.log.Warn("copysets that have lost all replicas are dissolved", "pool", backend.PoolName(server.Pool), "copysets", len(lost))
	return c.dissolve(ctx, lost)
}

// Remaining returns those of the chunks that are not on a dissolved copyset. c may be nil.
func (c *Cluster) Remaining(chunks []backend.ChunkRef) []backend.ChunkRef {
	if c == nil {
		return chunks
	}
	dissolved := c.stored.Load().dissolved
	return slices.DeleteFunc(slices.Clone(chunks), func(chunk backend.ChunkRef) bool { return slices.Contains(dissolved, chunk.Copyset) })
}
