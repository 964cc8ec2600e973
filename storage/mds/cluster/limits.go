package cluster

import (
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// nearLimit is the fraction of a limit from which operators are warned.
	nearLimit = 0.8
	// maxHeld is how many replicas fit into the raft log of a chunkserver.
	maxHeld = 4096
	// maxMaintained is how many chunkservers in maintenance are sure to fit into store.Orders.
	maxMaintained = 140
)

// limitWarnings names the limits that are nearly reached. Call it with mu held.
func (c *Cluster) limitWarnings(v *view) (found []string) {
	stored, held := c.stored.Load(), 0
	for i := range v.servers {
		held = max(held, v.servers[i].Copysets)
	}
	maintained := 0
	for id := range stored.orders.Maintained {
		if c.maintained(id, c.now()) {
			maintained++
		}
	}
	for _, l := range []struct {
		used, limit int
		what        string
	}{
		{len(stored.servers), maxServers, "chunkservers, forgotten ones included: no more can join at the limit"},
		{len(stored.copysets), maxCopysets, "copysets: at the limit, new disks share the copysets that exist"},
		{held, maxHeld, "replicas on one chunkserver: add chunkservers"},
		{maintained, maxMaintained, "chunkservers in maintenance"},
	} {
		if float64(l.used) >= nearLimit*float64(l.limit) {
			found = append(found, fmt.Sprintf("the cluster has %d of at most %d %s", l.used, l.limit, l.what))
		}
	}
	for _, pool := range v.byPool() {
		if replicas, servers := len(pool.copysets)*pool.replicasOfEach(), len(pool.staying()); c.opts.Auto.Count > 0 && replicas > 0 && replicas < servers {
			found = append(found, fmt.Sprintf("the copysets have %d replicas in all, so some of the %d chunkservers stay empty: raise --copysets", replicas, servers))
		}
	}
	return append(found, v.stateWarnings()...)
}

// stateWarnings has one warning for all copysets that are near their limit on chunk files.
func (v *view) stateWarnings() []string {
	near, most, fullest := 0, 0.0, backend.CopysetID(0)
	for _, record := range v.copysets {
		if fill := v.reported[record.ID].stateFill(); fill >= nearLimit {
			near++
			if fill > most {
				most, fullest = fill, record.ID
			}
		}
	}
	if near == 0 {
		return nil
	}
	return []string{fmt.Sprintf("%v is at %.0f %% of the limit on chunk files, above which it refuses snapshots, clones and backups (copysets near the limit: %d): remove some snapshots or volumes",
		fullest, 100*most, near)}
}

func (rs replicas) stateFill() (most float64) {
	for _, r := range rs {
		most = max(most, r.status.StateFill)
	}
	return most
}
