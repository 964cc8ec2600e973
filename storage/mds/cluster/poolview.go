package cluster

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/docker/go-units"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/storage/mds/schedule"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// in returns the part of a view that is in a pool.
func (v *view) in(pool string) *view {
	if len(v.pools) == 0 && pool == "" {
		return v
	}
	part := *v
	part.pool = pool
	part.servers = slices.DeleteFunc(slices.Clone(v.servers), func(s backend.ServerInfo) bool { return s.Pool.Name != pool })
	part.copysets = slices.DeleteFunc(slices.Clone(v.copysets), func(c store.Copyset) bool { return c.Pool != pool })
	return &part
}

// byPool returns the view of the default pool, and then those of the others.
func (v *view) byPool() []*view {
	return append([]*view{v.in("")}, each.Map(v.pools, func(p backend.Pool) *view { return v.in(p.Name) })...)
}

// title names the pool of a view in a message.
func (v *view) title() string {
	if len(v.pools) == 0 && v.pool == "" {
		return "the cluster"
	}
	return "pool " + backend.PoolName(v.pool)
}

// definition returns the definition of a view's pool. Its replica count is the goal while that is changing, and
// otherwise that of its copysets, if it has any.
func (c *Cluster) definition(v *view) backend.Pool {
	known := c.stored.Load()
	pool, err := known.pool(v.pool)
	if err != nil {
		pool = backend.Pool{Name: backend.DefaultPool, Replicas: c.opts.Auto.Replicas, Domain: backend.DomainMachine}
	}
	pool.Replicas = cmp.Or(known.goals[v.pool], v.replicasOfEach(), pool.Replicas)
	return pool
}

// describePools describes all pools, without their volumes. Call it with mu held.
func (c *Cluster) describePools(whole *view) []backend.PoolInfo {
	return each.Map(whole.byPool(), func(v *view) backend.PoolInfo {
		return backend.PoolInfo{Pool: c.definition(v), Disks: len(v.servers), Awaited: c.lacking(v)}
	})
}

// domainsOf returns the failure domain of each server. Call it with mu held.
func (c *Cluster) domainsOf(servers []backend.ServerInfo, kind backend.FailureDomain) []string {
	switch kind {
	case backend.DomainMachine:
		return c.machinesOf(servers)
	case backend.DomainZone:
		return each.Map(servers, func(s backend.ServerInfo) string { return s.Zone })
	}
	return each.Map(servers, func(s backend.ServerInfo) string { return s.ID.Name() })
}

func countDistinct(names []string) int {
	return len(slices.Compact(slices.Sorted(slices.Values(names))))
}

// lacking says what a pool needs before it takes volumes, "" for nothing. Call it with mu held.
func (c *Cluster) lacking(v *view) string {
	if c.isWindingUp(v) {
		return fmt.Sprintf("a disk that does not retire for each replica (%d)", v.replicasOfEach())
	}
	return c.awaited(v)
}

// CheckRoom returns why a pool cannot take a volume with so many bytes of data: backend.ErrNotFound,
// backend.ErrInvalid, backend.ErrBusy while too few of its disks run, or backend.ErrNoSpace. A cluster without named
// pools takes every volume. It does no IO.
func (c *Cluster) CheckRoom(pool string, bytes int64) error {
	if pool == "" && (c == nil || len(c.stored.Load().pools) == 0) {
		return nil
	} else if c == nil {
		return fmt.Errorf("%w: only a cluster has pools: leave the pool out", backend.ErrNotSupported)
	}
	if _, err := c.stored.Load().pool(pool); pool != "" && err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	v := c.view().in(pool)
	if lacks := c.lacking(v); lacks != "" {
		return fmt.Errorf("%w: %s needs %s: add disks with --pool %s, or choose another pool", backend.ErrInvalid, v.title(), lacks, backend.PoolName(pool))
	}
	if running, replicas := len(v.staying()), c.definition(v).Replicas; bytes > 0 && running < replicas {
		return fmt.Errorf("%w: %s needs a running disk for each replica (%d of %d run): start its chunkservers; see `curve-nbd cluster status`",
			backend.ErrBusy, v.title(), running, replicas)
	}
	if bytes > 0 && !c.fits(v, c.definition(v), bytes, roomForChunks) {
		return fmt.Errorf("%w: the running disks of %s have no room for %s more below %.0f %% of their size: add or start disks, or free space; see `curve-nbd df`",
			backend.ErrNoSpace, v.title(), units.BytesSize(float64(bytes)), 100*schedule.NoChunks)
	}
	return nil
}

// CheckSpace returns backend.ErrNoSpace if so many more bytes of data would fill the disks of a pool. It does no IO, and c
// may be nil.
func (c *Cluster) CheckSpace(pool string, bytes int64) error {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	v := c.view().in(pool)
	if !c.fits(v, c.definition(v), bytes, func(s backend.ServerInfo) float64 { return float64(max(0, s.FreeBytes-s.ReserveBytes)) }) {
		return fmt.Errorf("%w: the disks of %s have no room for %s more", backend.ErrNoSpace, v.title(), units.BytesSize(float64(bytes)))
	}
	return nil
}

func roomForChunks(s backend.ServerInfo) float64 {
	return max(0, schedule.NoChunks*float64(s.Capacity())-float64(s.UsedBytes))
}

// fits reports whether a pool has room for all replicas of some data. A failure domain takes at most one replica. If
// the pool has fewer domains than replicas, each disk counts as one. Call it with mu held.
func (c *Cluster) fits(v *view, pool backend.Pool, bytes int64, roomOn func(backend.ServerInfo) float64) bool {
	servers := v.staying()
	domains := c.domainsOf(servers, pool.Domain)
	if countDistinct(domains) < pool.Replicas {
		domains = c.domainsOf(servers, backend.DomainDisk)
	}
	room, copies := map[string]float64{}, 0.0
	for i, s := range servers {
		room[domains[i]] += roomOn(s)
	}
	for _, free := range room {
		copies += min(1, free/float64(bytes))
	}
	return copies >= float64(pool.Replicas)
}

// IsIn reports whether the chunks of a segment are in a pool.
func (c *Cluster) IsIn(pool string, chunks []backend.ChunkRef) bool {
	record, ok := c.stored.Load().copyset(chunks[0].Copyset)
	return ok && record.Pool == pool
}
