package cluster

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// maxPools bounds the pools beside the default one. Each plan goes over all copysets once for each pool.
const maxPools = 32

// pool returns the definition of a named pool, or backend.ErrNotFound.
func (t *topology) pool(name string) (backend.Pool, error) {
	if i := slices.IndexFunc(t.pools, func(p backend.Pool) bool { return p.Name == name }); i >= 0 {
		return t.pools[i], nil
	}
	return backend.Pool{}, fmt.Errorf("%w: there is no pool %.40q: `curve-nbd pool list` shows the pools, and `curve-nbd pool create` makes one", backend.ErrNotFound, name)
}

// CreatePool adds a pool, and accepts one that exists with the same definition. It returns backend.ErrExists if the
// definition differs, and backend.ErrInvalid for a bad definition or too many pools.
func (c *Cluster) CreatePool(ctx context.Context, pool backend.Pool) error {
	if err := cmp.Or(c.usable(ctx), store.CheckPool(pool)); err != nil {
		return err
	}
	unlock, err := c.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	known := c.stored.Load()
	switch same, missing := known.pool(pool.Name); {
	case same == pool:
		return nil
	case missing == nil:
		return fmt.Errorf("%w: pool %s has %d replicas, which `curve-nbd pool set` changes, and the failure domain %s, which cannot change",
			backend.ErrExists, same.Name, same.Replicas, same.Domain)
	case len(known.pools) >= maxPools:
		return fmt.Errorf("%w: a cluster has at most %d pools beside the default one: remove one first", backend.ErrInvalid, maxPools)
	}
	return c.changePools(ctx, func(tx store.Txn) error { return store.PutPool(tx, pool) })
}

// RemovePool removes a pool. It returns backend.ErrNotFound for an unknown pool, and backend.ErrBusy while the pool has
// disks or volumes.
func (c *Cluster) RemovePool(ctx context.Context, name string) error {
	if err := c.usable(ctx); err != nil {
		return err
	} else if name == backend.DefaultPool {
		return fmt.Errorf("%w: every cluster has the default pool, but it may be left without disks", backend.ErrInvalid)
	}
	unlock, err := c.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	known := c.stored.Load()
	if _, err := known.pool(name); err != nil {
		return err
	}
	return c.changePools(ctx, func(tx store.Txn) error {
		if volumes, err := store.CountVolumesByPool(tx); err != nil || volumes[name] > 0 {
			return cmp.Or(err, fmt.Errorf("%w: pool %s has volumes (%d, with those in the recycle bin): move them with `curve-nbd volume move`, or purge them",
				backend.ErrBusy, name, volumes[name]))
		}
		if i := slices.IndexFunc(known.servers, func(s store.Server) bool { return s.Pool == name && !s.Forgotten }); i >= 0 {
			return fmt.Errorf("%w: pool %s has disks, such as that of %s: remove each with `curve-nbd cluster remove-disk`, or retire, stop and forget its chunkserver",
				backend.ErrBusy, name, known.servers[i].ID.Name())
		}
		return store.DeletePool(tx, name)
	})
}

func (t *topology) readPools(tx store.Txn) (err error) {
	if t.pools, err = store.Pools(tx); err == nil {
		t.goals, err = store.ReplicaGoals(tx)
	}
	return err
}

// changePools runs a transaction that adds, changes or removes a pool. Call it with the lock held.
func (c *Cluster) changePools(ctx context.Context, change func(store.Txn) error) error {
	next := *c.stored.Load()
	err := c.db.Update(context.WithoutCancel(ctx), func(tx store.Txn) (err error) {
		if err = change(tx); err == nil {
			err = next.readPools(tx)
		}
		return err
	})
	if err == nil {
		c.stored.Store(&next)
	}
	return err
}

// ListPools returns the default pool, and then the others by name.
func (c *Cluster) ListPools(ctx context.Context) ([]backend.PoolInfo, error) {
	if err := c.usable(ctx); err != nil {
		return nil, err
	}
	volumes, err := store.Read(ctx, c.db, store.CountVolumesByPool)
	c.mu.Lock()
	defer c.mu.Unlock()
	all := c.describePools(c.view())
	for i := range all {
		all[i].Volumes = volumes[backend.PoolKey(all[i].Name)]
	}
	return all, err
}

// admitToPool checks the pool of a chunkserver that registers, and returns its definition. A chunkserver keeps the
// definition in its directory, so it brings back a pool that restored metadata lack. Call it with the lock held.
func (c *Cluster) admitToPool(ctx context.Context, info backend.ServerInfo) (backend.Pool, error) {
	known := c.stored.Load()
	i := slices.IndexFunc(known.servers, func(s store.Server) bool { return s.UUID == info.UUID })
	if i >= 0 && known.servers[i].Pool != info.Pool.Name {
		return backend.Pool{}, fmt.Errorf("%w: it is in pool %[2]s: start it with --pool %[2]s", backend.ErrInvalid, backend.PoolName(known.servers[i].Pool))
	}
	if info.Pool.Name == "" || i >= 0 && known.servers[i].Forgotten {
		return backend.Pool{}, nil
	}
	pool, missing := known.pool(info.Pool.Name)
	if missing == nil || info.ID == 0 || store.CheckPool(info.Pool) != nil {
		return pool, missing
	}
	c.log.Info("pool found that is newer than the restored metadata", "pool", info.Pool.Name)
	return info.Pool, c.changePools(ctx, func(tx store.Txn) error { return store.PutPool(tx, info.Pool) })
}
