package chunkserver

import (
	"maps"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset"
)

// majorityEvery is the time between two checks whether the followers have space.
const majorityEvery = 500 * time.Millisecond

// runMajorityGuard finds the copysets that are led here and depend on a full follower. They refuse changes as if this
// disk were full. Otherwise the follower would go on storing entries until its reserve is used up. The copyset could
// then commit nothing, not even an entry that frees space or moves a replica.
func (g *spaceGuard) runMajorityGuard() {
	refuses := false
	var stalled map[backend.CopysetID]int
	g.repeat(majorityEvery, func() {
		stalled = g.checkLogs(stalled)
		g.freeAhead()
		if refuses || g.raftLog.Idle() < logIdle { // else nothing is sent to the followers
			full := g.findWithoutSpace()
			g.withoutSpace.Store(&full)
			refuses = len(full) > 0
		}
	})
}

func (g *spaceGuard) findWithoutSpace() map[backend.CopysetID]bool {
	ids := g.leaders.ledBy(g.id())
	known := g.askConditions(ids)
	known[g.id()] = condition{known: true} // checkSpace knows better
	full := map[backend.CopysetID]bool{}
	for _, id := range ids {
		if r := g.replicas.get(id); r != nil && lacksSpace(r.Status().Voters, known, g.lacksSpace(id)) {
			full[id] = true
		}
	}
	return full
}

// lacksSpace says whether no majority has space. was is the previous result. A voter that does not answer changes the
// result in neither direction.
func lacksSpace(voters []backend.ServerID, known map[backend.ServerID]condition, was bool) bool {
	roomy, full := 0, was
	for _, id := range voters {
		if c := known[id]; c.full {
			full = true
		} else if c.known {
			roomy++
		}
	}
	return full && 2*roomy <= len(voters)
}

const (
	// stalledLooks is in how many consecutive checks a copyset must be stalled before the voters are asked for their
	// free space.
	stalledLooks = 3
	// leastForLog is the free space without which the log cannot make a segment.
	leastForLog = 64 << 20
)

// checkLogs finds the copysets that cannot commit for lack of log space, and calls their LogFull. That happens when a
// server has filled its disk while two other replicas formed the quorum, and one of those then fails. before and the
// result have the number of consecutive checks in which each copyset was stalled.
func (g *spaceGuard) checkLogs(before map[backend.CopysetID]int) map[backend.CopysetID]int {
	stalled := map[backend.CopysetID]int{}
	suspects := map[backend.CopysetID]*copyset.Replica{}
	for _, id := range g.replicas.ids() {
		r, ok := g.replicas.get(id).(*copyset.Replica)
		if !ok {
			continue
		}
		if r.Leaderless() || r.Stuck() > majorityEvery {
			stalled[id] = before[id] + 1
		}
		if stalled[id] >= stalledLooks {
			suspects[id] = r
		} else {
			r.LogFull(false)
		}
	}
	if len(suspects) == 0 {
		return stalled
	}
	known := g.askConditions(slices.Collect(maps.Keys(suspects)))
	known[g.id()] = condition{known: true, full: g.full.Load(), free: g.free.Load()}
	for _, r := range suspects {
		status := r.Status()
		r.LogFull(lacksLogSpace(status.Voters, known, status.LogFull))
	}
	return stalled
}

// lacksLogSpace says whether a majority answers, but only by counting a server that has no space left. was is the
// previous result. Voters that fall silent do not end the condition, because a change that is let through would hang.
func lacksLogSpace(voters []backend.ServerID, known map[backend.ServerID]condition, was bool) bool {
	there, able := 0, 0
	for _, id := range voters {
		if c := known[id]; c.known {
			there++
			if !c.full || c.free >= leastForLog {
				able++
			}
		}
	}
	return (was || 2*there > len(voters)) && 2*able <= len(voters)
}
