package chunkserver

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// askConditions asks the other voters of some copysets how they are.
func (c *core) askConditions(copysets []backend.CopysetID) map[backend.ServerID]condition {
	var mu sync.Mutex // guards known
	known := make(map[backend.ServerID]condition)
	ctx, cancel := context.WithTimeout(c.life, c.times.Ask)
	defer cancel()
	var asking sync.WaitGroup
	asked := []backend.ServerID{c.id()}
	for _, id := range copysets {
		r := c.replicas.get(id)
		if r == nil {
			continue
		}
		for _, v := range r.Status().Voters {
			if slices.Contains(asked, v) {
				continue
			}
			asked = append(asked, v)
			asking.Go(func() {
				answer := c.peers.condition(ctx, v)
				mu.Lock()
				defer mu.Unlock()
				known[v] = answer
			})
		}
	}
	asking.Wait()
	return known
}

// condition is how well a server could lead.
type condition struct {
	known bool // it has answered
	// sync is how long its syncs take, 0 if it does not say.
	sync         time.Duration
	full, unwell bool
	// free is the free space of its disk.
	free int64
	// version is that of its program, as far as its status shows.
	version uint32
}

// condition asks a chunkserver how it is.
func (p *peers) condition(ctx context.Context, server backend.ServerID) condition {
	st := p.status(ctx, server, true)
	if st == nil {
		return condition{}
	}
	return condition{
		known: true, sync: time.Duration(st.GetSyncNs()), full: st.GetFull(), free: st.GetFreeBytes(),
		unwell: st.GetDraining() || st.GetUnwell() || unwellInRelease1(st), version: announcedVersion(st),
	}
}

// askLeaders asks the other chunkservers for the copysets that they lead. Those that do not answer soon are
// left out.
func (c *core) askLeaders(ctx context.Context) map[backend.CopysetID]backend.ServerID {
	ctx, cancel := context.WithTimeout(ctx, c.times.Ask)
	defer cancel()
	var mu sync.Mutex // guards newest
	newest := map[backend.CopysetID]backend.ReplicaStatus{}
	var asking sync.WaitGroup
	for _, id := range c.book.ids() {
		if id == c.id() {
			continue
		}
		asking.Go(func() {
			status := c.peers.status(ctx, id, false)
			if status == nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			for _, r := range status.ToBackend().Replicas {
				if r.Leader == id && r.Term >= newest[r.Copyset].Term {
					newest[r.Copyset] = r
				}
			}
		})
	}
	asking.Wait()
	leaders := map[backend.CopysetID]backend.ServerID{}
	for id, r := range newest {
		leaders[id] = r.Leader
	}
	return leaders
}
