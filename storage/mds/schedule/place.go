package schedule

import "github.com/opencurve/curve-nbd/backend"

// Place returns the peers of n new copysets, or nil if fewer servers than replicas can take any. The result is
// deterministic. A replica goes to the server that is best by the first of these rules that makes a difference:
//
//  1. Its machine, and then its zone, has the fewest replicas of the copyset.
//  2. No server gets more than Policy.Scatter partners, so that few combinations of lost servers lose data.
//  3. It is the emptiest.
//  4. It gets the most new partners, so that many servers rebuild a lost one.
//  5. It has the lowest pseudo-random number.
func Place(v View, o Policy, n, replicas int) [][]backend.ServerID {
	p := newPlanner(v, o, n*replicas)
	able := 0
	for _, s := range p.servers {
		if s.canTake(&copyset{Copyset: &Copyset{}}, anyCopies) {
			able++
		}
	}
	if able < replicas {
		return nil
	}
	placed := make([][]backend.ServerID, n)
	for i := range placed {
		c := &copyset{Copyset: &Copyset{ID: backend.CopysetID(len(v.Copysets) + i + 1)}, weight: p.ordinary}
		for range replicas {
			s := p.join(c)
			c.peers = append(c.peers, s)
			placed[i] = append(placed[i], s.ID)
			s.weight += c.weight
		}
		p.addPartners(c.peers)
	}
	return placed
}

// join returns the best server for one more replica.
func (p *planner) join(c *copyset) *server {
	var best *server
	var least rank
	for _, s := range p.servers {
		if !s.canTake(c, anyCopies) {
			continue
		}
		r := rank{int(c.sharing(s, nil))}
		if best != nil && r[0] > least[0] {
			continue
		}
		r[1], r[3] = p.scatterCost(s, c.peers, nil)
		r[2], r[4] = p.inReplicas(4*s.fillWith(c.weight)), tieBreak(c.ID, s.ID)
		if best == nil || r.less(least) {
			best, least = s, r
		}
	}
	return best
}
