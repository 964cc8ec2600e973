package cluster

import (
	"context"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// Recover reports how a copyset without a majority can continue from its best remaining replica. With confirmed, it
// orders that. The lost replicas then no longer count even if they return, because two of them could elect a leader on
// their old data. Recover may be repeated. It returns backend.ErrNotFound for an unknown copyset, and
// backend.ErrInvalid if no recovery is needed or no replica is left.
func (c *Cluster) Recover(ctx context.Context, id backend.CopysetID, confirmed bool) (backend.Recovery, error) {
	if err := c.usable(ctx); err != nil {
		return backend.Recovery{}, fmt.Errorf("recover %s: %w", id, err)
	}
	unlock, err := c.lock(ctx)
	if err != nil {
		return backend.Recovery{}, err
	}
	defer unlock()
	record, ok := c.stored.Load().copyset(id)
	if !ok {
		return backend.Recovery{}, fmt.Errorf("recover: %w: no %s", backend.ErrNotFound, id)
	}
	c.mu.Lock()
	found, err := c.reported[id].recovery(record, c.heardAt(c.now()))
	c.mu.Unlock()
	if err != nil || !confirmed || record.Survivor == found.Survivor {
		return found, err
	}
	record.Survivor, record.Lost = found.Survivor, found.Lost
	record.Started = true // lost founders that return must not found it again
	if err := c.save(ctx, nil, []store.Copyset{record}); err != nil {
		return found, fmt.Errorf("recover %s: %w", id, err)
	}
	c.log.Warn("copyset goes on from one replica; the others are given up", "copyset", uint32(id),
		"survivor", uint32(found.Survivor), "has", found.Has, "known", found.Known)
	return found, nil
}

// recovery finds the replica from which a copyset can continue: the one with the longest log on a live server. That may
// be a replica that was about to leave.
func (rs replicas) recovery(record store.Copyset, alive func(backend.ServerID) bool) (r backend.Recovery, err error) {
	// A replacement for a lost replica that has received nothing yet has neither a vote nor data.
	empty := func(id backend.ServerID) bool { return alive(id) && rs[id] != nil && rs[id].status.LogEnd == 1 }
	voters := rs.voters(record.Peers, alive)
	members := slices.Concat(record.Peers, without(voters, record.Peers))
	left, votes := 0, len(record.Peers)
	for _, peer := range members {
		mine := rs[peer]
		if mine == nil {
			continue
		}
		r.Known = max(r.Known, mine.reached, mine.status.Committed)
		if !alive(peer) || empty(peer) || mine.status.State == backend.ReplicaDamaged || mine.outdated || slices.Contains(record.Lost, peer) {
			continue
		}
		votes = max(votes, len(mine.status.Voters)) // a voter that was leaving may have been lost earlier
		if slices.Contains(voters, peer) && !mine.status.AwaitsVoter {
			left++
		}
		if r.Survivor == 0 || mine.status.LogEnd > r.Has+1 {
			r.Survivor, r.Has = peer, max(mine.status.LogEnd, 1)-1
		}
	}
	switch {
	case !record.Started && !slices.ContainsFunc(record.Peers, func(id backend.ServerID) bool { return !alive(id) }):
		return r, fmt.Errorf("%w: %s is new and has no data", backend.ErrInvalid, record.ID)
	case 2*left > votes:
		return r, fmt.Errorf("%w: %s needs no recovery: %d of its %d replicas are well", backend.ErrInvalid, record.ID, left, votes)
	case r.Survivor == 0:
		return r, fmt.Errorf("%w: no replica of %s is well: start one of its chunkservers first, with --accept-older if its directory is from a backup; if all are lost, see docs/guide/recovery.md",
			backend.ErrInvalid, record.ID)
	}
	if leader := rs[r.Survivor].status.Leader; leader != 0 && !alive(leader) {
		return r, fmt.Errorf("%w: %s needs no recovery: %s still follows %s, which does not report to the MDS: check the network between that chunkserver and the MDS",
			backend.ErrInvalid, record.ID, r.Survivor.Name(), leader.Name())
	}
	r.Lost = slices.DeleteFunc(members, func(id backend.ServerID) bool { return id == r.Survivor || empty(id) })
	return r, nil
}

// afterReport returns the record of a copyset that recovers, after a report of one of its servers. ok is
// false if nothing changes.
func afterReport(record store.Copyset, r *backend.Report) (next store.Copyset, ok bool) {
	i := slices.IndexFunc(r.Replicas, func(s backend.ReplicaStatus) bool { return s.Copyset == record.ID })
	if record.Survivor == r.Server && i >= 0 {
		if s := r.Replicas[i]; s.Leader == r.Server && slices.Equal(s.Voters, []backend.ServerID{r.Server}) {
			record.Survivor, ok = 0, true
		}
	}
	if slices.Contains(record.Lost, r.Server) && (i < 0 || r.Replicas[i].State == backend.ReplicaDamaged) {
		record.Lost = slices.DeleteFunc(slices.Clone(record.Lost), func(id backend.ServerID) bool { return id == r.Server })
		ok = true
	}
	return record, ok
}
