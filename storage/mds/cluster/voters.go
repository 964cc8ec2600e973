package cluster

import (
	"cmp"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// voters returns the servers that have the data of a copyset and vote in it. These differ from the peers while a copy
// runs: the new peer has nothing yet, and the old one still votes. If no replica has reported, it returns the peers.
func (rs replicas) voters(peers []backend.ServerID, heard func(backend.ServerID) bool) []backend.ServerID {
	if id, _ := rs.leaderNow(heard); rs[id] != nil && len(rs[id].status.Voters) > 0 {
		return rs[id].status.Voters
	}
	newest, from := &backend.ReplicaStatus{Voters: peers}, backend.ServerID(0)
	for id, r := range rs {
		s := &r.status
		if len(s.Voters) > 0 && cmp.Or(cmp.Compare(s.Term, newest.Term), cmp.Compare(s.Applied, newest.Applied), cmp.Compare(id, from)) > 0 {
			newest, from = s, id
		}
	}
	return newest.Voters
}

// heardAt is heard for one moment. Use it with mu held.
func (c *Cluster) heardAt(now time.Time) func(backend.ServerID) bool {
	return func(id backend.ServerID) bool { return c.heard(id, now) }
}

// without returns those of ids that are not among others.
func without(ids, others []backend.ServerID) (rest []backend.ServerID) {
	for _, id := range ids {
		if !slices.Contains(others, id) {
			rest = append(rest, id)
		}
	}
	return rest
}
