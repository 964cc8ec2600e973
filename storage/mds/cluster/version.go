package cluster

import (
	"context"

	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// ClusterVersion returns the cluster version: see package version. It is 0 while that is not known, and on one machine.
func (c *Cluster) ClusterVersion() uint32 {
	if c == nil {
		return 0
	}
	return c.stored.Load().version
}

// oldestServer returns the lowest version of all chunkservers. A server that has not reported to this MDS is assumed to
// have the stored version.
func (c *Cluster) oldestServer() uint32 {
	c.mu.Lock()
	defer c.mu.Unlock()
	stored, lowest := c.stored.Load(), uint32(version.Current)
	for _, record := range stored.servers {
		has := stored.version
		if s := c.servers[record.ID]; s != nil && s.heartbeat != 0 {
			has = s.version
		}
		if !record.Forgotten && has < lowest {
			lowest = has
		}
	}
	return lowest
}

// updateVersion raises the cluster version when all chunkservers have a newer one. It lowers the version when an
// earlier release joins, so that nothing new is sent to that server.
func (c *Cluster) updateVersion(ctx context.Context) error {
	if c.oldestServer() == c.ClusterVersion() {
		return nil
	}
	unlock, err := c.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	next := *c.stored.Load()
	next.version = c.oldestServer()
	if next.version == c.ClusterVersion() {
		return nil
	}
	if err := c.db.Update(context.WithoutCancel(ctx), func(tx store.Txn) error { return store.PutClusterVersion(tx, next.version) }); err != nil {
		return err
	}
	c.stored.Store(&next)
	c.log.Info("the cluster version has changed", "version", next.version)
	return nil
}
