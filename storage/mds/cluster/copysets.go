package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// scheduleEvery is the least time between two runs of the scheduler. Moving a replica takes far longer.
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

// leaving returns the voters that are no longer peers, and whose replicas are healthy.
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
	info.ID, info.Peers, info.Pool = record.ID, slices.Clone(record.Peers), record.Pool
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

// schedule creates copysets, and moves replicas and leaderships. Heartbeats call it. It only logs its errors, because
// the next run tries again.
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
	if known := c.stored.Load(); len(known.copysets) > 0 || len(known.pools) > 0 {
		if err := c.reviewGoals(ctx); err != nil {
			return err
		}
		return errors.Join(c.carryOut(ctx, c.plan()), c.grow(ctx))
	}
	c.mu.Lock()
	created, err := c.firstCopysets(c.view())
	c.mu.Unlock()
	if err != nil {
		return err
	}
	return c.create(ctx, created)
}
