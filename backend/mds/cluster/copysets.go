package cluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/mds/schedule"
	"github.com/opencurve/curve-nbd/backend/mds/store"
)

// scheduleEvery is the least time between two runs of the scheduler. To move a replica takes
// far longer.
const scheduleEvery = 500 * time.Millisecond

// Copyset returns the peers of a copyset, ok false if there is no such copyset.
func (c *Cluster) Copyset(id backend.CopysetID) (copyset backend.Copyset, ok bool) {
	if c == nil {
		return backend.Copyset{}, false
	}
	record, ok := c.stored.Load().copyset(id)
	return backend.Copyset{ID: id, Peers: slices.Clone(record.Peers)}, ok
}

// Copysets implements backend.Topology.
func (c *Cluster) Copysets(ctx context.Context) ([]backend.CopysetInfo, error) {
	if err := c.usable(ctx); err != nil {
		return nil, fmt.Errorf("list copysets: %w", err)
	}
	known := c.stored.Load().copysets
	infos := make([]backend.CopysetInfo, len(known))
	err := c.db.View(ctx, func(tx store.Txn) (err error) {
		for i, record := range known {
			if infos[i].Chunks, err = store.ChunkCount(tx, record.ID); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list copysets: %w", err)
	}
	c.describeCopysets(infos, known)
	if err := c.db.View(ctx, func(tx store.Txn) error { return nameLost(tx, infos) }); err != nil {
		return nil, fmt.Errorf("list copysets: %w", err)
	}
	return infos, nil
}

func (c *Cluster) describeCopysets(infos []backend.CopysetInfo, known []store.Copyset) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.now()
	for i, record := range known {
		reported := c.reported[record.ID]
		reported.describe(&infos[i], record)
		infos[i].Leaving = reported.leaving(record.Peers, c.heardAt(now))
		c.describeLeader(&infos[i], reported, now)
		c.describeProgress(&infos[i], reported, now)
	}
}

// leaving returns the voters that are no peers any more, and are well.
func (rs replicas) leaving(peers []backend.ServerID, heard func(backend.ServerID) bool) (ids []backend.ServerID) {
	for _, id := range without(rs.voters(peers, heard), peers) {
		if r := rs[id]; heard(id) && r != nil && r.status.State == backend.ReplicaOK {
			ids = append(ids, id)
		}
	}
	return ids
}

// describe fills info with what is stored and reported about a copyset.
func (rs replicas) describe(info *backend.CopysetInfo, record store.Copyset) {
	info.ID, info.Peers = record.ID, slices.Clone(record.Peers)
	info.Replicas = make(map[backend.ServerID]backend.ReplicaStatus, len(record.Peers))
	for _, p := range record.Peers {
		if r := rs[p]; r != nil {
			status := r.status
			status.Voters, status.Learners = slices.Clone(status.Voters), slices.Clone(status.Learners)
			status.Lost = slices.Clone(status.Lost)
			info.Replicas[p] = status
		} else {
			info.Replicas[p] = backend.ReplicaStatus{Copyset: record.ID, Voters: []backend.ServerID{p}}
		}
	}
}

// CreateCopysets implements backend.Topology.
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
	created, err := c.newCopysets(c.view(), n, replicas)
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
	if err := c.save(ctx, nil, created); err != nil {
		return err
	}
	c.log.Info("copysets created", "copysets", len(created), "replicas", len(created[0].Peers))
	return nil
}

// newCopysets returns the copysets that are missing to n. Call it with mu held.
func (c *Cluster) newCopysets(v *view, n, replicas int) ([]store.Copyset, error) {
	missing := n - len(v.copysets)
	if missing <= 0 {
		return nil, nil
	}
	placed := schedule.Place(c.situation(v), c.policy(), missing, replicas)
	if placed == nil {
		return nil, fmt.Errorf("%w: %d replicas need as many chunkservers that are online and have space, found %d of %d: start more",
			backend.ErrInvalid, replicas, len(v.usable()), len(v.servers))
	}
	created := make([]store.Copyset, missing)
	for i, peers := range placed {
		created[i] = store.Copyset{ID: v.last + 1 + backend.CopysetID(i), Peers: peers, Generation: 1}
	}
	return created, nil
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
	auto, usable := c.opts.Auto, v.usable()
	if auto.MinServers == 0 || c.awaited(v) != "" {
		return nil, nil
	}
	count := auto.Count
	if count == 0 {
		count = copysetsFor(usable, auto.Replicas)
	}
	return c.newCopysets(v, min(count, maxCopysets), auto.Replicas)
}

const (
	// bytesPerReplica is how much of a disk is for one replica. Chunks never leave their copyset, so the number
	// of copysets decides for ever in how many pieces a disk is filled, moved and made again.
	bytesPerReplica = 256 << 30
	// Each replica costs raft rounds and memory of its own.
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

// schedule creates the first copysets, and has replicas and leaderships moved. It runs with heartbeats, and logs its
// errors: the next run tries again.
func (c *Cluster) schedule(ctx context.Context) {
	c.mu.Lock()
	now := c.now()
	due := c.scheduled.IsZero() || now.Sub(c.scheduled) >= scheduleEvery || len(c.stored.Load().copysets) == 0
	if due {
		c.scheduled = now
	}
	c.mu.Unlock()
	if !due {
		return
	}
	unlock, err := c.lock(ctx)
	if err != nil {
		return
	}
	defer unlock()
	if err := c.runSchedule(ctx); err != nil && !isCancelled(err) {
		c.log.Error("schedule copysets", "err", err)
	}
}

// runSchedule is called with the lock held.
func (c *Cluster) runSchedule(ctx context.Context) error {
	if len(c.stored.Load().copysets) > 0 {
		return c.carryOut(ctx, c.plan())
	}
	c.mu.Lock()
	created, err := c.firstCopysets(c.view())
	c.mu.Unlock()
	if err != nil {
		return err
	}
	return c.create(ctx, created)
}
