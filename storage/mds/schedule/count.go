package schedule

import (
	"cmp"
	"slices"
)

// widen adds a replica to the copysets that have fewer than their pool's new count. Those that have begun come first,
// because a quorum of two needs both replicas, which is less available than one or three.
func (p *planner) widen() {
	narrow := slices.DeleteFunc(slices.Clone(p.copysets), func(c *copyset) bool { return len(c.peers) >= p.now.Replicas[c.Pool] })
	slices.SortStableFunc(narrow, func(a, b *copyset) int { return len(b.peers) - len(a.peers) })
	machines := countMachines(p.servers)
	for _, c := range narrow {
		if nobody := p.peer(0); c.canSpare(nobody) {
			p.replace(c, nobody, Count, func(s *server) bool { return machines <= len(c.peers) || c.sharing(s, nil).machines() == 0 })
		}
	}
}

// shrink drops a replica of the copysets that have more than their pool's new count.
func (p *planner) shrink() {
	for _, c := range p.copysets {
		if want := p.now.Replicas[c.Pool]; want == 0 || len(c.peers) <= want || !c.canChange() {
			continue
		}
		out := slices.MaxFunc(c.peers, func(a, b *server) int {
			return cmp.Or(c.removalRank(a)-c.removalRank(b), cmp.Compare(c.sharing(a, a), c.sharing(b, b)), cmp.Compare(a.fillWith(0), b.fillWith(0)))
		})
		p.steps = append(p.steps, Step{Copyset: c.ID, Need: Count, Out: out.ID})
		c.moved, out.weight = true, out.weight-c.weight
	}
}

// keepLeaving cancels the drop of a replica if one that was to stay has failed, and drops the failed one instead. The
// leader removes no voter that its quorum needs, so the change would otherwise never end.
func (p *planner) keepLeaving() {
	for _, c := range p.copysets {
		failed := slices.IndexFunc(c.peers, func(s *server) bool { return s.State == Gone || s.State == Silent })
		if p.now.Replicas[c.Pool] != 0 && len(c.Leaving) > 0 && len(c.Copying) == 0 && failed >= 0 && !c.moved {
			p.steps, c.moved = append(p.steps, Step{Copyset: c.ID, Need: Count, Out: c.peers[failed].ID, In: c.Leaving[0]}), true
		}
	}
}

// removalRank is highest for the replica that the copyset needs least.
func (c *copyset) removalRank(s *server) int {
	switch {
	case s.State == Gone || s.State == Silent:
		return 3
	case s.State == Unhealthy || slices.Contains(c.Behind, s.ID):
		return 2
	case s.State != Ready:
		return 1
	}
	return 0
}
