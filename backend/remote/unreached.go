package remote

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// unreachedAfter is longer than the MDS takes to notice that a chunkserver is gone for everybody.
	unreachedAfter = 7 * time.Second
	// unreachedLooks is how many calls of Unreached in a row must find the same: a server that has just
	// come back is heard by the MDS first.
	unreachedLooks = 3
)

// Unreached lists the chunkservers that the MDS hears, but to which this client has had no connection for some time. It
// should be called every second. It also makes the client redial them: other servers lead their copysets, so nothing
// else would.
func (c *Chunks) Unreached(ctx context.Context) (unreached []backend.Stall) {
	for id, s := range *c.servers.Load() {
		if since := s.unreachedSince(ctx); !since.IsZero() {
			unreached = append(unreached, backend.Stall{Server: id, Since: since})
		}
	}
	slices.SortFunc(unreached, func(a, b backend.Stall) int { return cmp.Compare(a.Server, b.Server) })
	return unreached
}

// unreachedSince returns since when only this client cannot reach the server. It returns zero if the server is
// connected, is down for the MDS too, or has not been missed unreachedLooks times in a row.
func (s *server) unreachedSince(ctx context.Context) time.Time {
	s.mu.Lock()
	since := s.lostAt
	s.mu.Unlock()
	if since.IsZero() || time.Since(since) < unreachedAfter {
		s.missed.Store(0)
		return time.Time{}
	}
	info, err := s.c.where.Server(ctx, s.id)
	if err != nil || info.Silent || info.State != backend.ServerOnline && info.State != backend.ServerUnstable {
		s.missed.Store(0)
		return time.Time{}
	}
	s.connectSoon()
	if s.missed.Add(1) < unreachedLooks {
		return time.Time{}
	}
	return since
}
