package topology

import (
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// Judge is Look for the leading MDS, which has the facts itself.
func Judge(members []backend.MDSInfo, servers []backend.ServerInfo, copysets []backend.CopysetInfo, notes backend.ClusterNotes) Status {
	f := facts{members: members, servers: servers, copysets: copysets, notes: notes}
	return f.status()
}

// Summary counts copysets. Each one is in exactly one of the first four counts.
type Summary struct {
	// Degraded copysets serve with a replica missing or behind. Unavailable ones have a majority, but no
	// leader or no space, or do not answer a gateway.
	Healthy, Degraded, Unavailable, NoMajority int
	// Repairing copysets make up for a lost replica, and Rebalancing ones move a good one.
	Repairing, Rebalancing int
	LeftBytes              int64
	// Damaged copysets have a damaged replica, and Lost ones have blocks without any good copy.
	Damaged, Lost int
}

// Summary counts by the rules that make the Problems.
func (s *Status) Summary() (sum Summary) {
	servers := s.index()
	for _, c := range s.Copysets {
		arriving := c.arriving()
		_, waits := s.judgeService(c, servers)
		_, alone := judgeRedundancy(c)
		lacks := func(r Replica) bool {
			_, bad := judgeReplica(c, r, servers)
			return (bad || r.State == stateDown || servers.byID[r.ID].Silent) && !slices.Contains(arriving, r.ID)
		}
		switch {
		case c.Leader == "" && s.lost(c).noMajority():
			sum.NoMajority++
		case waits:
			sum.Unavailable++
		case alone || slices.ContainsFunc(c.Replicas, lacks):
			sum.Degraded++
		default:
			sum.Healthy++
		}
		if to := c.copying(arriving, servers); len(to) > len(c.Leaving) {
			sum.Repairing++
		} else if len(to) > 0 {
			sum.Rebalancing++
		}
		sum.LeftBytes += c.LeftBytes
		if slices.ContainsFunc(c.Replicas, func(r Replica) bool { return r.State == string(backend.ReplicaDamaged) }) {
			sum.Damaged++
		}
		if slices.ContainsFunc(c.Peers, func(id string) bool { return len(c.lost[id]) > 0 }) {
			sum.Lost++
		}
	}
	return sum
}

// Fill is the share of its capacity that a chunkserver uses. It is 1 if the disk takes no more changes.
func (c Chunkserver) Fill() float64 {
	if c.isFull() {
		return 1
	}
	return c.filled
}
