package topology

import (
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// A chunkserver that cannot reach the serving MDS is silent, like a dead one, but it may go on leading copysets. Its
// followers show the difference: they forget a dead leader within two election timeouts, which is well before the MDS
// calls it silent.

// unheardLeader returns the silent chunkserver that a healthy replica still follows in the newest term, or "".
func (x serverIndex) unheardLeader(c backend.CopysetInfo) string {
	for id, r := range c.Replicas {
		follower, leader := x.byID[id.Name()], x.byID[r.Leader.Name()]
		fresh := follower.State == string(backend.ServerOnline) && !follower.Late
		if fresh && r.State == backend.ReplicaOK && r.Term == c.Term && leader.Silent && leader.State != stateDown {
			return leader.ID
		}
	}
	return ""
}

// leadsUnheard says whether a silent chunkserver still leads a copyset.
func (s *Status) leadsUnheard(id string) bool {
	return slices.ContainsFunc(s.Copysets, func(c Copyset) bool { return c.unheardLeader == id })
}

func judgeUnheardLeader(c Copyset) copysetProblem {
	led := "led by " + c.unheardLeader + ", which does not report"
	return copysetProblem{
		kind: problem.LeaderUnheard, has: "is " + led, have: "are " + led, since: c.LeaderlessSince,
		means: "gateways that reach the leader are served, but no replica can be replaced", do: "see the problem of " + c.unheardLeader,
	}
}
