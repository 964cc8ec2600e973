package cluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// heard reports whether a server's last report is recent enough to be trusted. Call it with mu held.
func (c *Cluster) heard(id backend.ServerID, now time.Time) bool {
	s := c.servers[id]
	return s != nil && now.Sub(s.at) < c.opts.UnstableAfter
}

// describeLeader fills info with who leads, or since when nobody does. Call it with mu held.
func (c *Cluster) describeLeader(info *backend.CopysetInfo, reported replicas, now time.Time) {
	info.Leader, info.Term = reported.leaderNow(c.heardAt(now))
	if leader := reported[info.Leader]; leader != nil {
		info.Applied = leader.status.Applied
	}
	if info.Leader == 0 {
		info.LeaderlessSince = c.led[info.ID]
	}
}

// leaderNow returns the leader of a copyset according to the servers with recent reports. A follower's knowledge of its
// leader may be outdated. So if the named leader has itself reported in that term, it counts only if it says that it
// leads.
func (rs replicas) leaderNow(heard func(backend.ServerID) bool) (leader backend.ServerID, term uint64) {
	for id, r := range rs {
		if heard(id) {
			term = max(term, r.status.Term)
		}
	}
	for id, r := range rs {
		l := r.status.Leader
		if l == 0 || r.status.Term != term || !heard(id) || !heard(l) {
			continue
		}
		if said := rs[l]; l == id || said != nil && said.status.Term < term {
			leader = l
		}
	}
	return leader, term
}

// holdsNothing reports whether a server is no peer of any copyset, and has no replica. An offline server cannot report
// that its replicas were removed, so the voters that the others report decide. Call it with mu held.
func (c *Cluster) holdsNothing(id backend.ServerID, offline bool) bool {
	s := c.servers[id]
	votes := func(copyset backend.CopysetID) bool { return c.votesIn(copyset, id) }
	return len(c.stored.Load().on(id)) == 0 && (s == nil || len(s.copysets) == 0 || offline && !slices.ContainsFunc(s.copysets, votes))
}

// votesIn reports whether a server is known to have a vote in a copyset. Call it with mu held.
func (c *Cluster) votesIn(copyset backend.CopysetID, id backend.ServerID) bool {
	return slices.Contains(c.reported[copyset].voters(nil, c.heardAt(c.now())), id) && !slices.Contains(c.stored.Load().dissolved, copyset)
}

// countingOn returns the number of copysets in which a server is a peer or still a voter.
func (c *Cluster) countingOn(id backend.ServerID) (n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, record := range c.stored.Load().copysets {
		if slices.Contains(record.Peers, id) || c.votesIn(record.ID, id) {
			n++
		}
	}
	return n
}

// on lists the copysets of which a server is a peer.
func (t *topology) on(id backend.ServerID) (held []backend.CopysetID) {
	for _, c := range t.copysets {
		if slices.Contains(c.Peers, id) {
			held = append(held, c.ID)
		}
	}
	return held
}

// find returns a server that was not forgotten.
func (t *topology) find(id backend.ServerID) (store.Server, bool) {
	i, ok := serverIndex(t.servers, id)
	if !ok || t.servers[i].Forgotten {
		return store.Server{}, false
	}
	return t.servers[i], true
}

// Forget hides a chunkserver that is gone for good. Its record stays, so that it is refused if it returns with its old
// data. Forget may be repeated. It returns ErrNotFound for an unknown server, and ErrBusy if the server is alive or
// replicas still have to move away from it.
func (c *Cluster) Forget(ctx context.Context, id backend.ServerID) error {
	if err := c.usable(ctx); err != nil {
		return fmt.Errorf("forget %s: %w", id, err)
	}
	unlock, err := c.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	known := c.stored.Load()
	i, ok := serverIndex(known.servers, id)
	switch {
	case !ok:
		return fmt.Errorf("forget: %w: no %s", backend.ErrNotFound, id)
	case known.servers[i].Forgotten:
		return nil
	case c.alive(id):
		return fmt.Errorf("forget %s: %w: it is alive: retire it, wait until it holds nothing, and stop it", id, backend.ErrBusy)
	}
	if err := c.dissolveLost(ctx, known.servers[i]); err != nil {
		return fmt.Errorf("forget %s: %w", id, err)
	}
	if held := c.countingOn(id); held > 0 {
		return fmt.Errorf("forget %s: %w: %d copysets count on it: their replicas move to other chunkservers if there are enough; `curve-nbd cluster status` says what they wait for",
			id, backend.ErrBusy, held)
	}
	s := known.servers[i]
	s.Forgotten = true
	if err := c.save(ctx, []store.Server{s}, nil); err != nil {
		return fmt.Errorf("forget %s: %w", id, err)
	}
	c.log.Info("chunkserver forgotten", "chunkserver", uint32(id))
	return nil
}
