package cluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// heard says whether a server's last report is so new that it still holds. Call it with mu held.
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

// leaderNow returns who leads a copyset, as far as the reports of servers that are heard tell. What
// others last heard of a leader may be long over, so one that has reported since counts only if it
// says itself that it leads.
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

// holdsNothing says whether no replica shall be on a server, and none is. One that is offline cannot
// say any more that its replicas are removed: the others tell. Call it with mu held.
func (c *Cluster) holdsNothing(id backend.ServerID, offline bool) bool {
	s := c.servers[id]
	votes := func(copyset backend.CopysetID) bool { return c.votesIn(copyset, id) }
	return len(c.stored.Load().on(id)) == 0 && (s == nil || len(s.copysets) == 0 || offline && !slices.ContainsFunc(s.copysets, votes))
}

// votesIn says whether a server is known to have a vote in a copyset. Call it with mu held.
func (c *Cluster) votesIn(copyset backend.CopysetID, id backend.ServerID) bool {
	return slices.Contains(c.reported[copyset].voters(nil, c.heardAt(c.now())), id) && !slices.Contains(c.stored.Load().dissolved, copyset)
}

// countingOn is how many copysets shall be on a server, or have not replaced it yet.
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

// on lists the copysets that a server shall hold.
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

// Forget takes a chunkserver off the list that is gone for good. Its record stays, so that it is
// refused if it comes back with what it knows. To repeat it is no error. ErrNotFound; ErrBusy if the
// server is alive, or if replicas still have to move away from it.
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
