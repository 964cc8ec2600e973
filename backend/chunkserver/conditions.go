package chunkserver

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
)

// briefTimeout bounds the question to the other servers how they are.
const briefTimeout = 300 * time.Millisecond

// askConditions asks the other voters of some copysets how they are.
func (s *Server) askConditions(copysets []backend.CopysetID) map[backend.ServerID]condition {
	var mu sync.Mutex // guards known
	known := make(map[backend.ServerID]condition)
	ctx, cancel := context.WithTimeout(s.life, briefTimeout)
	defer cancel()
	var asking sync.WaitGroup
	asked := []backend.ServerID{s.ID()}
	for _, id := range copysets {
		r := s.replicas.get(id)
		if r == nil {
			continue
		}
		for _, v := range r.Status().Voters {
			if slices.Contains(asked, v) {
				continue
			}
			asked = append(asked, v)
			asking.Go(func() {
				answer := s.peers.condition(ctx, v)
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
	// digests: it knows entries that ask for digests.
	digests bool
	// snapshots: it knows those of volumes.
	snapshots bool
	// reverts: it knows entries that revert chunks.
	reverts bool
}

// condition asks a chunkserver how it is.
func (p *peers) condition(ctx context.Context, server backend.ServerID) condition {
	client, err := p.client(server)
	if err != nil {
		return condition{}
	}
	st, err := client.GetServerStatus(ctx, &pb.GetServerStatusRequest{Brief: true})
	if err != nil {
		return condition{}
	}
	c := condition{known: true, sync: time.Duration(st.GetSyncNs()), full: st.GetFull(), unwell: st.GetDraining() || st.GetUnwell()}
	c.digests, c.snapshots, c.reverts = st.GetDigests(), st.GetSnapshots(), st.GetReverts()
	c.free = st.GetFreeBytes()
	if c.sync == 0 { // an older server only describes what is wrong
		c.unwell = c.unwell || st.GetTrouble() != ""
	}
	return c
}
