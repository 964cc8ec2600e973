package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/schedule"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// CreateCopysets implements backend.Topology, for the default pool.
func (c *Cluster) CreateCopysets(ctx context.Context, n, replicas int) error {
	if err := c.usable(ctx); err != nil {
		return fmt.Errorf("create copysets: %w", err)
	}
	switch {
	case n < 1 || n > maxCopysets:
		return fmt.Errorf("%w: %d copysets: use 1 to %d", backend.ErrInvalid, n, maxCopysets)
	case replicas < 1 || replicas > store.MaxReplicas:
		return fmt.Errorf("%w: %d replicas: use 1 to %d", backend.ErrInvalid, replicas, store.MaxReplicas)
	}
	unlock, err := c.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	c.mu.Lock()
	created, err := c.newCopysets(c.view().in(""), n, replicas)
	c.mu.Unlock()
	if err == nil {
		err = c.create(ctx, created)
	}
	if err != nil {
		return fmt.Errorf("create copysets: %w", err)
	}
	return nil
}

// create stores new copysets. Call it with the lock held.
func (c *Cluster) create(ctx context.Context, created []store.Copyset) error {
	if len(created) == 0 {
		return nil
	}
	c.mu.Lock()
	if pool := created[0].Pool; len(c.view().in(pool).copysets) == 0 {
		c.first[pool] = created[len(created)-1].ID
	} else {
		c.spread = c.now() // old replicas will now move to the new servers
		for _, record := range created {
			c.leads[record.ID] = lead{} // see noteLeader
		}
	}
	c.mu.Unlock()
	if err := c.save(ctx, nil, created); err != nil {
		return err
	}
	c.log.Info("copysets created", "copysets", len(created), "replicas", len(created[0].Peers), "pool", backend.PoolName(created[0].Pool))
	return nil
}

// newCopysets returns the copysets that the pool needs in order to have n. Call it with mu held.
func (c *Cluster) newCopysets(v *view, n, replicas int) ([]store.Copyset, error) {
	missing := n - len(v.copysets)
	if missing <= 0 {
		return nil, nil
	}
	known := c.scheduleView(v)
	if len(v.copysets) > 0 {
		if placed := schedule.Grow(known, c.policy(), missing, replicas); len(placed) == missing {
			return v.records(placed), nil
		}
	}
	placed := schedule.Place(known, c.policy(), missing, replicas)
	if placed == nil {
		return nil, fmt.Errorf("%w: %d replicas need as many chunkservers that are online and have space, found %d of %d: start more",
			backend.ErrInvalid, replicas, len(v.usable()), len(v.servers))
	}
	return v.records(placed), nil
}

// records gives new copysets their ids.
func (v *view) records(placed [][]backend.ServerID) []store.Copyset {
	created := make([]store.Copyset, len(placed))
	for i, peers := range placed {
		created[i] = store.Copyset{ID: v.last + 1 + backend.CopysetID(i), Peers: peers, Generation: 1, Pool: v.pool}
	}
	return created
}

// usable are the servers that can take replicas.
func (v *view) usable() []backend.ServerInfo {
	return slices.DeleteFunc(slices.Clone(v.servers), func(s backend.ServerInfo) bool {
		return s.State != backend.ServerOnline || s.Filled() > schedule.NoReplicas
	})
}

// firstCopysets returns the copysets that Options.Auto asks for, none if too few servers are online. Call it with
// mu held.
func (c *Cluster) firstCopysets(v *view) ([]store.Copyset, error) {
	if !c.isAutomatic(v) || c.awaited(v) != "" {
		return nil, nil
	}
	replicas := c.definition(v).Replicas
	return c.newCopysets(v, c.wanted(v, v.usable(), replicas), replicas)
}

// isAutomatic reports whether a pool gets its copysets without a command.
func (c *Cluster) isAutomatic(v *view) bool { return v.pool != "" || c.opts.Auto.MinServers > 0 }

// awaited says what the first copysets wait for, "" for nothing. Call it with mu held.
func (c *Cluster) awaited(v *view) string {
	auto := c.opts.Auto
	if !c.isAutomatic(v) || len(v.copysets) > 0 {
		return ""
	}
	usable := v.usable()
	if pool := c.definition(v); v.pool != "" || c.stored.Load().goals[""] != 0 {
		if n := countDistinct(c.domainsOf(usable, pool.Domain)); n < pool.Replicas {
			return fmt.Sprintf("one %s for each replica (%d of %d are online with space)", pool.Domain, n, pool.Replicas)
		}
		return ""
	}
	machines := slices.Compact(slices.Sorted(slices.Values(c.machinesOf(usable))))
	if len(machines) < auto.MinMachines {
		return fmt.Sprintf("chunkservers on %d machines (machines so far: %d)", auto.MinMachines, len(machines))
	}
	if need := max(auto.MinServers, auto.Replicas); len(usable) < need {
		return fmt.Sprintf("%d chunkservers (online with space: %d)", need, len(usable))
	}
	return ""
}

// wanted returns how many copysets a pool with these servers should have.
func (c *Cluster) wanted(v *view, servers []backend.ServerInfo, replicas int) int {
	inOtherPools := len(c.stored.Load().copysets) - len(v.copysets)
	return min(cmp.Or(c.opts.Auto.Count, copysetsFor(servers, replicas)), maxCopysets-inOtherPools)
}

const (
	// bytesPerReplica is the disk space for which a disk gets one replica. Chunks never leave their copyset, so the
	// number of copysets decides in how many pieces a disk is filled, moved and rebuilt.
	bytesPerReplica = 256 << 30
	// leastReplicas and mostReplicas bound the replicas that one disk counts for. Each costs raft rounds and memory.
	leastReplicas, mostReplicas = 6, 60
)

// copysetsFor returns how many copysets these servers need. It is 0 while one of them has not said how large its
// disk is.
func copysetsFor(servers []backend.ServerInfo, replicas int) int {
	sum := int64(0)
	for i := range servers {
		capacity := servers[i].Capacity()
		if capacity == 0 {
			return 0
		}
		sum += min(max(capacity/bytesPerReplica, leastReplicas), mostReplicas)
	}
	return int(sum) / replicas
}

// growEvery is the time between two checks for missing copysets. It restarts when a server joins, so that the disks of
// one machine get their copysets together.
const growEvery = 10 * time.Second

// grow gives each pool the copysets that its disks need. Call it with the lock held.
func (c *Cluster) grow(ctx context.Context) (err error) {
	c.mu.Lock()
	due := c.now().Sub(c.grown) >= growEvery
	if due {
		c.grown = c.now()
	}
	c.mu.Unlock()
	known := c.stored.Load()
	for _, pool := range append([]backend.Pool{{}}, known.pools...) {
		if due || !slices.ContainsFunc(known.copysets, func(one store.Copyset) bool { return one.Pool == pool.Name }) {
			err = errors.Join(err, c.growPool(ctx, pool.Name))
		}
	}
	return err
}

func (c *Cluster) growPool(ctx context.Context, pool string) error {
	c.mu.Lock()
	v := c.view().in(pool)
	created, err := c.missingCopysets(v)
	c.mu.Unlock()
	if err != nil || len(created) == 0 && !c.isWindingUp(v) {
		return err
	}
	// Old metadata lack copysets and volumes that exist: see adopt.
	if why, _, _ := c.whyUnconfirmed(); why != "" {
		return nil
	}
	if restored, err := store.Read(ctx, c.db, store.GetRestored); err != nil || restored != nil {
		return err
	}
	if c.isWindingUp(v) {
		return c.dissolveIfEmpty(ctx, v)
	}
	return c.create(ctx, created)
}

// missingCopysets returns the copysets that can be added to a pool now. Call it with mu held.
func (c *Cluster) missingCopysets(v *view) ([]store.Copyset, error) {
	if len(v.copysets) == 0 {
		return c.firstCopysets(v)
	}
	replicas := c.definition(v).Replicas
	missing := c.wanted(v, v.staying(), replicas) - len(v.copysets)
	if missing <= 0 || !c.isAutomatic(v) {
		return nil, nil
	}
	return v.records(schedule.Grow(c.scheduleView(v), c.policy(), missing, replicas)), nil
}

// replicasOfEach is the replication factor of a cluster that has copysets. The option counts only for the first ones,
// so an MDS that is started with another value cannot make new data less safe.
func (v *view) replicasOfEach() (n int) {
	for _, record := range v.copysets {
		n = max(n, len(record.Peers))
	}
	return n
}

// staying returns the servers whose disks count for the number of copysets: those that report and do not retire.
func (v *view) staying() []backend.ServerInfo {
	return slices.DeleteFunc(slices.Clone(v.servers), func(s backend.ServerInfo) bool {
		return s.Silent || s.Capacity() == 0 || s.State == backend.ServerRetiring || s.State == backend.ServerRetired
	})
}
