package chunkserver

import (
	"context"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// askConditions asks the other voters of some copysets for their condition.
func (c *core) askConditions(copysets []backend.CopysetID) map[backend.ServerID]condition {
	ctx, cancel := context.WithTimeout(c.life, c.times.Ask)
	defer cancel()
	var voters []backend.ServerID
	for _, id := range copysets {
		if r := c.replicas.get(id); r != nil {
			voters = append(voters, r.Status().Voters...)
		}
	}
	return waits.Gather(c.othersOf(voters), func(id backend.ServerID) (condition, bool) { return c.peers.condition(ctx, id), true })
}

// othersOf returns each server once, without this one.
func (c *core) othersOf(ids []backend.ServerID) []backend.ServerID {
	return slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(ids))), func(id backend.ServerID) bool { return id == c.id() })
}

// condition is a server's health, as far as it matters for leading and for storing entries.
type condition struct {
	known bool // it has answered
	// sync is how long its syncs take, 0 if it does not say.
	sync            time.Duration
	full, unhealthy bool
	// free is the free space of its disk.
	free int64
}

// condition asks a chunkserver for its health.
func (p *peers) condition(ctx context.Context, server backend.ServerID) condition {
	st := p.status(ctx, server, true)
	if st == nil {
		return condition{}
	}
	return condition{
		known: true, sync: time.Duration(st.GetSyncNs()), full: st.GetFull(), free: st.GetFreeBytes(),
		unhealthy: st.GetDraining() || st.GetUnwell(),
	}
}

// askLeaders asks the other chunkservers for the copysets that they lead. Those that do not answer soon are
// left out.
func (c *core) askLeaders(ctx context.Context) map[backend.CopysetID]backend.ServerID {
	ctx, cancel := context.WithTimeout(ctx, c.times.Ask)
	defer cancel()
	answers := waits.Gather(c.othersOf(c.book.ids()), func(id backend.ServerID) (*pb.ServerStatus, bool) {
		status := c.peers.status(ctx, id, false)
		return status, status != nil
	})
	newest := map[backend.CopysetID]backend.ReplicaStatus{}
	for id, status := range answers {
		for _, r := range status.ToBackend().Replicas {
			if r.Leader == id && r.Term >= newest[r.Copyset].Term {
				newest[r.Copyset] = r
			}
		}
	}
	leaders := map[backend.CopysetID]backend.ServerID{}
	for id, r := range newest {
		leaders[id] = r.Leader
	}
	return leaders
}
