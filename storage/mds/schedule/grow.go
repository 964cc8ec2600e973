package schedule

import (
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// mostHeld is the number of replicas at which a server joins no more new copysets. It bounds the raft groups of a
// small machine that must be in every copyset.
const mostHeld = 120

// Grow returns the peers of up to n more copysets for a cluster that has some. It returns fewer, rather than put
// replicas on one machine because the other machines are full or down.
//
// New chunks go to these copysets. If only the new servers had them, those would take all new writes and serve none of
// the old data. So they are distributed over all servers in proportion to their capacity, and Plan then moves old
// replicas to the new servers.
func Grow(v View, o Policy, n, replicas int) (placed [][]backend.ServerID) {
	p := newPlanner(v, o, n*replicas)
	apart := min(replicas, countMachines(p.servers))
	dealt := make([]int, len(p.servers))
	for i := range n {
		c := &copyset{Copyset: &Copyset{ID: backend.CopysetID(len(v.Copysets) + i + 1)}}
		for range replicas {
			s := p.deal(c, dealt)
			if s == nil {
				return placed
			}
			c.peers, c.Peers = append(c.peers, s), append(c.Peers, s.ID)
			dealt[s.at]++
		}
		if countMachines(c.peers) < apart {
			return placed
		}
		p.addPartners(c.peers)
		placed = append(placed, c.Peers)
	}
	return placed
}

// deal returns the server whose turn it is to get a replica, nil if none can take it.
func (p *planner) deal(c *copyset, dealt []int) (best *server) {
	var least [6]int
	for _, s := range p.servers {
		if !s.canTake(c, anyCopies) || s.held+dealt[s.at] >= mostHeld {
			continue
		}
		tooMany, known := p.scatterCost(s, c.peers, nil)
		turn := p.inReplicas(float64(dealt[s.at]+1) * p.ordinary / s.capacity)
		r := [...]int{int(c.sharing(s, nil)), tooMany, turn, known, p.inReplicas(s.fillWith(0)), tieBreak(c.ID, s.ID)}
		if best == nil || slices.Compare(r[:], least[:]) < 0 {
			best, least = s, r
		}
	}
	return best
}

// countMachines counts the machines of the servers that do not retire.
func countMachines(servers []*server) int {
	machines := map[int]bool{}
	for _, s := range servers {
		if s.State != Retiring {
			machines[s.machine] = true
		}
	}
	return len(machines)
}
