package chunkserver

import (
	"maps"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset"
)

// majorityEvery is the time between two questions to the followers whether they have space.
const majorityEvery = 500 * time.Millisecond

// runMajorityGuard finds the copysets that are led here and depend on a full follower. They refuse
// changes as if this disk were full. A follower stores what it is sent: once its reserve is used up, no
// majority could agree on anything, not even on freeing space or on moving a replica.
func (g *spaceGuard) runMajorityGuard() {
	refuses := false
	var stalled map[backend.CopysetID]int
	g.repeat(majorityEvery, func() {
		stalled = g.checkLogs(stalled)
		g.freeAhead()
		if refuses || g.raftLog.Idle() < logIdle { // else nothing is sent to the followers
			cramped := g.findWithoutSpace()
			g.withoutSpace.Store(&cramped)
			refuses = len(cramped) > 0
		}
	})
}

func (g *spaceGuard) findWithoutSpace() map[backend.CopysetID]bool {
	ids := g.leaders.ledBy(g.id())
	known := g.askConditions(ids)
	known[g.id()] = condition{known: true} // checkSpace knows better
	cramped := map[backend.CopysetID]bool{}
	for _, id := range ids {
		if r := g.replicas.get(id); r != nil && lacksSpace(r.Status().Voters, known, g.lacksSpace(id)) {
			cramped[id] = true
		}
	}
	return cramped
}

// lacksSpace says whether no majority has space. Silence alone neither begins nor ends that.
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
	// stalledLooks is how often in a row a copyset must stand still before full disks are blamed.
	stalledLooks = 3
	// leastForLog is the free space without which the log cannot make a segment.
	leastForLog = 64 << 20
)

// checkLogs finds the copysets that stand still because a full server has used up its reserve while it was not
// needed, and now is. It takes and returns for how many looks each one has stood still.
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

// lacksLogSpace says whether a majority is there, but not without a server that has no space left.
// Silence alone does not end that: a change that is let through would hang.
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
