package cluster

import (
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/schedule"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// fitness grades copysets for new chunks, the best first.
type fitness uint8

const (
	// fitGood: every peer is online and has space.
	fitGood fitness = iota
	// fitDegraded: a majority of the peers is at work.
	fitDegraded
	// fitNearlyFull: a peer is above schedule.NoChunks, or the copyset is near its limit on chunk files, but a
	// majority is at work and has space.
	fitNearlyFull
	// fitDown: no majority is at work, or it was added and has had no leader yet.
	// Chunks are placed here only if all copysets are down: their writes wait for the servers to come back.
	fitDown
	// fitFull: no majority is below schedule.NoChunks. No chunks are placed here.
	fitFull
)

// PlaceChunksIn fills placed with a copyset for each chunk of a new segment, and updates the chunk counts. Chunks go to
// the emptiest of the pool's fittest copysets. On entry, placed may hold copysets that the volume uses already, which a
// large cluster prefers. writer is the identity of the gateway's machine, or "". It returns backend.ErrUnreachable or
// backend.ErrNoSpace if there is no copyset for the chunks.
func (c *Cluster) PlaceChunksIn(tx store.Txn, pool string, volume backend.VolumeID, writer string, placed []backend.CopysetID) error {
	if closed := c.dissolving.Load(); closed != nil && *closed == pool {
		return fmt.Errorf("%w: lost copysets of pool %s are being dissolved", backend.ErrUnreachable, backend.PoolName(pool))
	}
	c.mu.Lock()
	v := c.view().in(pool)
	fittest, err := v.fittestCopysets()
	bins := make([]bin, len(fittest))
	for i, id := range fittest {
		bins[i] = bin{id: id, nearness: c.nearnessOf(v.reported[id], writer)}
	}
	c.mu.Unlock()
	if err != nil {
		return err
	}
	for i, id := range fittest {
		if bins[i].chunks, err = store.ChunkCount(tx, id); err != nil {
			return err
		}
	}
	for _, b := range fill(bins, volume, placed) {
		if err := store.PutChunkCount(tx, b.id, b.chunks+b.taken); err != nil {
			return err
		}
	}
	return nil
}

// nearnessOf says how near a copyset is to the machine with an identity. Call it with mu held.
func (c *Cluster) nearnessOf(reported replicas, machine string) (n nearness) {
	leader := reported.leader()
	for id, r := range reported {
		if s := c.servers[id]; s == nil || machine == "" || s.machine != machine {
			continue
		}
		n = nearReplica
		if r == leader {
			return nearLeader
		}
	}
	return n
}

// fittestCopysets returns the copysets of the best fitness that any has.
func (v *view) fittestCopysets() ([]backend.CopysetID, error) {
	if len(v.copysets) == 0 {
		return nil, fmt.Errorf("%w: %s has no copysets to place chunks on: start chunkservers and create copysets", backend.ErrUnreachable, v.title())
	}
	best := fitFull
	var ids []backend.CopysetID
	for _, record := range v.copysets {
		fit := v.fitness(record.Peers)
		if !record.Started && record.ID > v.first[v.pool] { // its servers may not reach each other
			fit = max(fit, fitDown)
		}
		if v.reported[record.ID].stateFill() >= nearLimit {
			fit = max(fit, fitNearlyFull)
		}
		if fit < best {
			best, ids = fit, ids[:0]
		}
		if fit == best {
			ids = append(ids, record.ID)
		}
	}
	if best == fitFull {
		return nil, fmt.Errorf("%w: none of the %d copysets of %s has a majority of chunkservers that are less than %.0f %% full: add chunkservers, or remove volumes", backend.ErrNoSpace, len(v.copysets), v.title(), 100*schedule.NoChunks)
	}
	return ids, nil
}

func (v *view) fitness(peers []backend.ServerID) fitness {
	online, atWork, full := 0, 0, 0
	for _, id := range peers {
		s := v.server(id)
		switch {
		case s.Filled() > schedule.NoChunks:
			full++
		case s.State == backend.ServerOnline:
			online++
			atWork++
		case s.State == backend.ServerRetiring:
			atWork++
		}
	}
	switch {
	case online == len(peers):
		return fitGood
	case 2*full >= len(peers):
		return fitFull
	case 2*atWork > len(peers) && full > 0:
		return fitNearlyFull
	case 2*atWork > len(peers):
		return fitDegraded
	}
	return fitDown
}
