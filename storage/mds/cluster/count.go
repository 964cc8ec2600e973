package cluster

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/docker/go-units"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/schedule"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// The replica count of a pool is that of its copysets. A change is stored as a goal. The scheduler adds or drops one
// peer of a copyset at a time, and the goal is deleted when all copysets have reached it. So only a recent command can
// remove replicas, and neither an old setting nor a backup of the metadata can.

// SetReplicas changes the replica count of a pool in the background. It lowers the count only with mayLower. It returns
// backend.ErrNotFound for an unknown pool, backend.ErrInvalid for a count that the pool cannot have, backend.ErrNoSpace
// if its disks lack the room, and backend.ErrBusy while a restore is not accepted.
func (c *Cluster) SetReplicas(ctx context.Context, name string, replicas int, mayLower bool) error {
	if err := c.usable(ctx); err != nil {
		return err
	} else if replicas < 1 || replicas > store.MaxReplicas {
		return fmt.Errorf("%w: %d replicas: use 1 to %d", backend.ErrInvalid, replicas, store.MaxReplicas)
	}
	unlock, err := c.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	key := backend.PoolKey(name)
	named, err := c.stored.Load().pool(key)
	if key != "" && err != nil {
		return err
	}
	if err := c.checkCount(key, replicas, mayLower); err != nil {
		return err
	}
	return c.changePools(ctx, func(tx store.Txn) error {
		restored, err := store.GetRestored(tx)
		if restored != nil {
			return fmt.Errorf("%w: the metadata were restored: run `curve-nbd mds accept-restore` first", backend.ErrBusy)
		}
		named.Replicas = replicas
		if err == nil && key != "" {
			err = store.PutPool(tx, named)
		}
		return cmp.Or(err, store.PutReplicaGoal(tx, key, replicas))
	})
}

func (c *Cluster) checkCount(key string, replicas int, mayLower bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	v := c.view().in(key)
	pool, data := c.definition(v), int64(1)
	if replicas < min(pool.Replicas, v.replicasOfEach()) && !mayLower {
		return fmt.Errorf("%w: %s has %d replicas, and a lower count needs a confirmation: add --yes", backend.ErrInvalid, v.title(), pool.Replicas)
	} else if !slices.ContainsFunc(v.copysets, func(one store.Copyset) bool { return len(one.Peers) < replicas }) {
		return nil
	}
	if n := countDistinct(c.domainsOf(v.staying(), pool.Domain)); n < replicas {
		return fmt.Errorf("%w: %d replicas need as many %ss with a running chunkserver, and %s has %d: add or start more first", backend.ErrInvalid, replicas, pool.Domain, v.title(), n)
	}
	for _, one := range c.scheduleView(v).Copysets {
		data += one.Bytes
	}
	pool.Replicas = replicas
	if !c.fits(v, pool, data, func(s backend.ServerInfo) float64 { return schedule.NoReplicas * float64(s.Capacity()) }) {
		return fmt.Errorf("%w: the disks of %s have no room for %d replicas of %s: add disks first", backend.ErrNoSpace, v.title(), replicas, units.BytesSize(float64(data)))
	}
	return nil
}

// differing counts the copysets of a pool that do not have the given number of voters yet.
func (v *view) differing(replicas int) (n int) {
	for _, one := range v.copysets {
		if len(one.Peers) != replicas || !v.reported[one.ID].haveConfiguration(one.Peers) {
			n++
		}
	}
	return n
}

// reviewGoals deletes the goals that are reached. It also deletes those of restored metadata, because a later command
// may have replaced them. Call it with the lock held.
func (c *Cluster) reviewGoals(ctx context.Context) error {
	for pool, replicas := range c.stored.Load().goals {
		c.mu.Lock()
		v := c.view().in(pool)
		reached := len(v.copysets) > 0 && v.differing(replicas) == 0
		c.mu.Unlock()
		restored, err := store.Read(ctx, c.db, store.GetRestored)
		if err == nil && (reached || restored != nil) {
			err = c.changePools(ctx, func(tx store.Txn) error { return store.PutReplicaGoal(tx, pool, 0) })
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// keepReplicas updates restored metadata with the peers of copysets that have gained replicas since the backup.
// Otherwise their leaders would be told to remove those replicas.
func (c *Cluster) keepReplicas(ctx context.Context, r *backend.Report) error {
	if len(c.widened(r)) == 0 {
		return nil
	}
	unlock, err := c.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	if restored, err := store.Read(ctx, c.db, store.GetRestored); restored == nil {
		return err
	}
	return c.save(ctx, nil, c.widened(r))
}

// widened returns the copysets that a server leads with more voters than peers, with the voters as their new peers. One
// voter more than three peers is assumed to be a replica that is moving.
func (c *Cluster) widened(r *backend.Report) (found []store.Copyset) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range r.Replicas {
		record, known := c.stored.Load().copyset(s.Copyset)
		_, moving := c.moves[s.Copyset]
		more := len(s.Voters) - len(record.Peers)
		wider := more > 1 || more == 1 && len(record.Peers) != 3
		if known && !moving && s.Leader == r.Server && len(s.Voters) <= store.MaxReplicas && wider {
			record.Peers, record.Generation = slices.Clone(s.Voters), record.Generation+1
			found = append(found, record)
		}
	}
	return found
}

// countWarnings names the pools whose replica count changes, is uneven, or is one. Call it with mu held.
func (c *Cluster) countWarnings(whole *view) (found []string) {
	for _, v := range whole.byPool() {
		switch pool := c.definition(v); {
		case len(v.copysets) == 0:
		case c.stored.Load().goals[v.pool] != 0:
			found = append(found, fmt.Sprintf("the replica count of %s is changing to %d: %d of %d copysets are left", v.title(), pool.Replicas, v.differing(pool.Replicas), len(v.copysets)))
		case slices.ContainsFunc(v.copysets, func(one store.Copyset) bool { return len(one.Peers) != pool.Replicas }):
			found = append(found, fmt.Sprintf("only some copysets of %s have %d replicas: run `curve-nbd pool set %s --replicas N`", v.title(), pool.Replicas, pool.Name))
		case pool.Replicas == 1:
			found = append(found, fmt.Sprintf("%s has no redundancy, so the loss of a disk costs its volumes: on three machines, run `curve-nbd pool set %s --replicas 3`", v.title(), pool.Name))
		}
	}
	return found
}
