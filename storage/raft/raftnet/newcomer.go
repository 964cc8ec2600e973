package raftnet

import (
	"slices"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
)

var newcomerHeard = planted.MarkRare("raft: a candidate has become a voter in entries that this replica lacks")

// admitNewcomer lets raft consider the request of a candidate that is no voter here, but has a newer log.
//
// The library refuses such a candidate. But a replica that was away does not know the voters that were added meanwhile,
// and can learn of them only from a leader, and the new voters may need its vote to elect one. A candidate that was
// removed is still refused, since it lacks entries instead.
//
// The library uses the id in the header only for that check, and takes the address for the candidate. So the request
// gets the id of a known voter.
func (g *Group) admitNewcomer(from backend.ServerID, v *raft.RequestVoteRequest) {
	g.mu.Lock()
	voters := g.voters
	g.mu.Unlock()
	if len(voters) == 0 || slices.Contains(voters, from) || !g.endsBefore(backend.LogPosition{Term: v.LastLogTerm, Index: v.LastLogIndex}) {
		return
	}
	newcomerHeard.Reached()
	v.ID = []byte(PeerID(voters[0]))
}

// endsBefore says whether the log is known to be less up to date than one that ends at p.
func (g *Group) endsBefore(p backend.LogPosition) bool {
	log, ok := g.gate.(raft.LogStore)
	if !ok {
		return false
	}
	index, err := log.LastIndex()
	if err != nil || index == 0 {
		return err == nil // only a raft snapshot is left, with which raft compares the candidate's log
	}
	var last raft.Log
	return log.GetLog(index, &last) == nil && backend.LogPosition{Term: last.Term, Index: index}.Before(p)
}
