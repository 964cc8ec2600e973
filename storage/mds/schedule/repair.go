package schedule

import (
	"cmp"
	"slices"
)

// repair replaces lost replicas, first in the copysets with the fewest remaining ones.
func (p *planner) repair() {
	isLost := func(s *server) bool { return s.State == Gone && !p.waits[s.ID] || s.GivenUp }
	var lost []*copyset
	for _, c := range p.copysets {
		if c.canChange() && slices.ContainsFunc(c.peers, isLost) {
			lost = append(lost, c)
		}
	}
	slices.SortStableFunc(lost, func(a, b *copyset) int { return cmp.Compare(a.heard(), b.heard()) })
	senders := senders{limit: p.Repairs, sends: map[*server][]*copyset{}}
	for _, c := range lost {
		senders.assign(c, map[*server]bool{})
	}
	for _, c := range lost {
		switch s := senders.of(c); s {
		case nil: // all are busy
		case c.leader:
			p.replace(c, c.peers[slices.IndexFunc(c.peers, isLost)], Repair, nil)
		default:
			p.steps = append(p.steps, Step{Copyset: c.ID, Need: Repair, Leader: s.ID})
			c.moved = true
		}
	}
}

// senders assigns a sender to each repair. The leader always sends the copy, so a server that leads many affected
// copysets would be a bottleneck. Such copysets first get another leader, so that the repairs run in parallel.
type senders struct {
	limit int
	sends map[*server][]*copyset
}

// assign finds a sender for a copyset. If all its servers are at their limit, it tries to reassign one of their other
// copysets, as in bipartite matching. asked has the servers that were tried already.
func (s *senders) assign(c *copyset, asked map[*server]bool) bool {
	for _, one := range append([]*server{c.leader}, c.peers...) {
		if asked[one] || one != c.leader && !c.canLead(one) {
			continue
		}
		asked[one] = true
		if one.sends+len(s.sends[one]) < s.limit {
			s.sends[one] = append(s.sends[one], c)
			return true
		}
		for i, other := range s.sends[one] {
			if s.assign(other, asked) {
				s.sends[one][i] = c
				return true
			}
		}
	}
	return false
}

func (s *senders) of(c *copyset) *server {
	for _, one := range c.peers {
		if slices.Contains(s.sends[one], c) {
			return one
		}
	}
	return nil
}
