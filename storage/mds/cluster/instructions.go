package cluster

import (
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

var voteNeeded = planted.MarkRare("MDS: an election needs a founder that has no replica")

// replica is a replica as its chunkserver last reported it. Heartbeats are numbered over all
// servers, from 1.
type replica struct {
	status backend.ReplicaStatus
	// heartbeat is the number of the heartbeat that brought this report. previous is the number of the same server's
	// heartbeat before it, or 0.
	heartbeat, previous uint64
	// unwanted is the number of the heartbeat since which the replica is known to be damaged, or to be on a server that
	// is no peer. It is 0 for a wanted replica. generation is the store.Copyset.Generation for which that holds.
	unwanted, generation uint64
	// reached is the last entry that the replica is known to have applied. past is the value of reached when its server
	// last registered. outdated says that its log lacks the entry past, so it has gone back in time.
	reached, past uint64
	outdated      bool
	lagTarget     lagTarget
	growth        growth
}

// markUnwanted sets unwanted. before is the replica's previous report, nil for none. Damage
// counts only if it was reported twice: a replica that is being opened or closed may report
// it once, and a rebuild copies all chunks.
func (r *replica) markUnwanted(c store.Copyset, server backend.ServerID, before *replica) {
	damaged := r.status.State == backend.ReplicaDamaged
	peer := slices.Contains(c.Peers, server)
	switch {
	case peer && !damaged:
		return
	case peer && (before == nil || before.status.State != backend.ReplicaDamaged):
		return
	case before != nil && before.unwanted != 0 && before.generation == c.Generation:
		r.unwanted, r.generation = before.unwanted, before.generation
	default:
		r.unwanted, r.generation = r.heartbeat, c.Generation
	}
}

// instructions returns what a server that has reported is told, for each copyset that concerns it. Call it with mu held.
func (c *Cluster) instructions(known *topology, server backend.ServerID) []backend.Instruction {
	var list []backend.Instruction
	ids := append(known.on(server), c.servers[server].copysets...)
	heard := c.heardAt(c.now())
	for id, reported := range c.reported {
		if !reported.needVote(server, heard) {
			continue
		}
		if record, exists := known.copyset(id); exists && !slices.Contains(record.Peers, server) {
			voteNeeded.Reached()
			// A chunkserver makes a replica only if it is among the peers. Its next report ends this exception.
			list = append(list, backend.Instruction{Copyset: id, Peers: append(slices.Clone(record.Peers), server)})
		}
	}
	slices.Sort(ids)
	for _, id := range slices.Compact(ids) {
		record, exists := known.copyset(id)
		if i, ok := instructionFor(record, c.reported[id], server); exists && ok {
			list = append(list, i)
		} else if !exists && slices.Contains(known.dissolved, id) {
			list = append(list, backend.Instruction{Copyset: id, Wipe: true})
		}
	}
	return list
}

// needVote reports whether a copyset has no leader, and all its replicas list as a voter a server that has no replica.
// That is a founding member that was down from the creation of the copyset until after the MDS began to replace it. An
// empty replica lets it vote, and is later removed like any unwanted replica.
func (rs replicas) needVote(server backend.ServerID, heard func(backend.ServerID) bool) (needed bool) {
	if rs[server] != nil {
		return false
	}
	for _, r := range rs {
		if len(r.status.Voters) > 0 && !slices.Contains(r.status.Voters, server) {
			return false
		}
		needed = needed || len(r.status.Voters) > 0
	}
	leader, _ := rs.leaderNow(heard)
	return needed && leader == 0
}

// instructionFor returns what a server is told about a copyset, ok false for nothing.
//
// A replica that is damaged, or on a server that is no peer any more, goes this way:
//
//	reported so               its leader removes it from the configuration (Rebuild, or not
//	                          among Peers)
//	removed, see isRemoved    its server deletes it (Wipe)
//	reported as new, empty    its leader adds it again, if it is among Peers
func instructionFor(c store.Copyset, reported replicas, server backend.ServerID) (i backend.Instruction, ok bool) {
	mine := reported[server]
	peer := slices.Contains(c.Peers, server)
	if mine == nil && !peer {
		return backend.Instruction{}, false
	}
	i = backend.Instruction{Copyset: c.ID, Peers: slices.Clone(c.Peers), Founding: peer && !c.Started}
	for id, r := range reported {
		if r.status.State == backend.ReplicaDamaged && r.unwanted != 0 {
			i.Rebuild = append(i.Rebuild, id)
		}
	}
	slices.Sort(i.Rebuild)
	i.Outdated = mine != nil && mine.status.State != backend.ReplicaDamaged && (mine.outdated || slices.Contains(c.Lost, server))
	i.Alone = c.Survivor == server
	i.Wipe = mine != nil && mine.unwanted != 0 && mine.generation == c.Generation && reported.isRemoved(server)
	if i.Wipe {
		leader := reported.leader().status
		i.RemovedAt = backend.LogPosition{Term: leader.Term, Index: leader.Committed}
	}
	return i, true
}

// isRemoved reports whether an unwanted replica is certainly out of its group's configuration. Only then may it forget
// its log and its votes, on which the others may rely.
//
// The leader's report is not enough, because the leader may have been deposed, or the change may not be committed. The
// change is committed if a majority of the leader's voters follow it in its term, and none of these lists the replica.
// They must have reported this after they were told that the replica is unwanted. Otherwise the leader may just be
// adding the replica, as an earlier instruction said.
func (rs replicas) isRemoved(server backend.ServerID) bool {
	since := rs[server].unwanted
	leader := rs.leader()
	if leader == nil || isMember(leader.status, server) {
		return false
	}
	confirmed := 0
	for _, voter := range leader.status.Voters {
		r := rs[voter]
		if r == nil || r.status.Term != leader.status.Term || r.status.Leader != leader.status.Leader {
			continue
		}
		if r.previous >= since && !isMember(r.status, server) {
			confirmed++
		} else if r == leader {
			return false
		}
	}
	return 2*confirmed > len(leader.status.Voters)
}

// leader returns the replica that says it leads, in the newest term if several do, nil if
// none does.
func (rs replicas) leader() *replica {
	var leader *replica
	for id, r := range rs {
		if r.status.Leader != id || r.status.State == backend.ReplicaDamaged {
			continue
		}
		if leader == nil || r.status.Term > leader.status.Term {
			leader = r
		}
	}
	return leader
}

// haveConfiguration reports whether the group's voters are exactly the peers, and nobody is
// learning.
func (rs replicas) haveConfiguration(peers []backend.ServerID) bool {
	leader := rs.leader()
	if leader == nil || len(leader.status.Learners) > 0 || len(leader.status.Voters) != len(peers) {
		return false
	}
	return !slices.ContainsFunc(peers, func(id backend.ServerID) bool { return !slices.Contains(leader.status.Voters, id) })
}

func isMember(s backend.ReplicaStatus, server backend.ServerID) bool {
	return slices.Contains(s.Voters, server) || slices.Contains(s.Learners, server)
}
