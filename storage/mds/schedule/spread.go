package schedule

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// spread moves replicas from the fullest servers to emptier ones. The one that gets a replica is then hardly fuller
// than the one that had it.
func (p *planner) spread() {
	full := slices.Clone(p.servers)
	slices.SortStableFunc(full, func(a, b *server) int { return cmp.Compare(b.fillWith(0), a.fillWith(0)) })
	free := slices.DeleteFunc(slices.Clone(full), func(s *server) bool { return s.State != Ready || s.Filled > NoReplicas })
	slices.Reverse(free)
	busy := math.Inf(1) // the fullness of the emptiest server that is busy receiving
	for _, from := range full {
		free = slices.DeleteFunc(free, func(s *server) bool {
			if s.gets < p.Improvements {
				return false
			}
			busy = min(busy, s.fillWith(0))
			return true
		})
		if len(free) == 0 || !p.isWorthAMove(from, free[0]) {
			return // the remaining servers are less full, so no move is worthwhile for them either
		}
		if from.leaving < p.Improvements && from.keeps() {
			p.giveAway(from, free, busy+endSpread*p.replica)
		}
	}
}

// beginSpread is by how many ordinary replicas two servers must differ for balancing to begin. It then continues down
// to endSpread, until no move was made for spreadRest. This hysteresis keeps ordinary writes from causing moves.
const (
	beginSpread = 2
	endSpread   = 1.5
	spreadRest  = 15 * time.Minute
)

func (p *planner) isWorthAMove(from, to *server) bool {
	const rounding = 1e-6
	least := beginSpread - rounding
	if p.spreading {
		least = endSpread
	}
	return from.fillWith(0)-to.fillWith(0) >= least*p.replica
}

// giveAway moves one replica to the emptiest server in free that can take one. It skips servers that are as full as
// limit, because an emptier server is only busy for now.
func (p *planner) giveAway(from *server, free []*server, limit float64) {
	for _, to := range free {
		if !p.isWorthAMove(from, to) || to.fillWith(0) >= limit {
			return
		}
		if best := p.bestReplicaToMove(from, to); best != nil {
			p.take(best, from, to, Space)
			from.leaving++
			p.spreading = true
			return
		}
	}
}

// overshoot is the part of a replica by which a move may go too far, because disks of one size never report exactly
// the same capacity. With any value below a half, each move makes the servers more equal.
const overshoot = 0.1

// bestReplicaToMove returns the replica whose move best evens out two servers, or nil if none can move now. It prefers
// one that from does not lead, because a handover briefly pauses clients.
//
// Empty copysets have a weight too, but moving them spreads no data. So a replica is skipped if another one evens out
// the data twice as well, even if that one is busy. A replica that evens out no data must even out the numbers of
// replicas.
func (p *planner) bestReplicaToMove(from, to *server) (best *copyset) {
	fits := func(c *copyset) bool {
		weight := (1 - overshoot) * c.weight
		return c.leader != nil && c.othersAreHealthy(from) && to.fillWith(weight) <= from.fillWith(-weight) &&
			to.canTake(c, p.Improvements) && c.sharing(to, from) <= c.sharing(from, from)
	}
	// Moving this much weight, or data, would make the two servers equal.
	both := 1/from.capacity + 1/to.capacity
	equal := (from.fillWith(0) - to.fillWith(0)) / both
	equalData := (float64(from.bytes)/from.capacity - float64(to.bytes)/to.capacity) / both
	gain := func(c *copyset) float64 { return max(float64(c.Bytes)*(2*equalData-float64(c.Bytes)), 0) }
	hasMore := (float64(from.held)-1+overshoot)/from.capacity >= (float64(to.held)+1-overshoot)/to.capacity
	most, least := 0.0, 0.0
	for _, c := range from.copysets {
		if gain(c) > most && fits(c) {
			most = gain(c)
		}
	}
	for _, c := range from.copysets {
		if !c.canChange() || c.leader.sends >= p.Improvements || gain(c) < most/2 || gain(c) == 0 && !hasMore || !fits(c) {
			continue
		}
		off := math.Abs(equal - c.weight)
		if c.leader == from {
			off += equal
		}
		if best == nil || off < least {
			best, least = c, off
		}
	}
	return best
}
