package schedule

import (
	"cmp"
	"slices"
)

// exchangeRatio is how much more data a server must hold than another, for its size, to exchange replicas with it.
const exchangeRatio = 1.3

// exchange finishes the balancing of a nearly empty cluster. Small replicas all weigh the same, so servers can end with
// equal numbers of them, but with the data on a few. The server with the most data then swaps a replica for a nearly
// empty one. That changes no weight, and evens out the data.
func (p *planner) exchange() {
	if !p.spreading || len(p.steps) > 0 || len(p.servers) == 0 || slices.ContainsFunc(p.copysets, func(c *copyset) bool { return !c.canChange() }) {
		return
	}
	data := func(s *server) float64 { return float64(s.bytes) / s.capacity }
	byData := slices.SortedStableFunc(slices.Values(p.servers), func(a, b *server) int { return cmp.Compare(data(a), data(b)) })
	from := byData[len(byData)-1]
	for _, to := range byData {
		if data(from) <= exchangeRatio*data(to) {
			return
		}
		backs := p.movable(to, from)
		for _, c := range p.movable(from, to) {
			moved := (1 - overshoot) * float64(c.Bytes)
			for _, back := range backs {
				if c.weight == back.weight && 4*back.Bytes < c.Bytes && data(to)+moved/to.capacity <= data(from)-moved/from.capacity &&
					(c.leader != back.leader || p.Improvements > 1) {
					p.take(c, from, to, Space)
					p.take(back, to, from, Space)
					return
				}
			}
		}
	}
}

// movable returns the replicas of a server that another one could take now.
func (p *planner) movable(from, to *server) []*copyset {
	return slices.DeleteFunc(slices.Clone(from.copysets), func(c *copyset) bool {
		return !c.othersAreHealthy(from) || !to.canTake(c, p.Improvements) || c.sharing(to, from) > c.sharing(from, from)
	})
}
