package schedule

import (
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// Explain returns what Plan decides about a copyset, and for each server of its pool why it does or does not get a
// replica. It returns backend.ErrNotFound for an unknown copyset.
func Explain(v View, o Policy, id backend.CopysetID) (e backend.Explanation, err error) {
	for _, pool := range v.pools(o) {
		if i := slices.IndexFunc(pool.Copysets, func(c Copyset) bool { return c.ID == id }); i >= 0 {
			p := newPlanner(pool, o, 0)
			return p.explain(p.copysets[i]), nil
		}
	}
	return e, fmt.Errorf("%w: no %s", backend.ErrNotFound, id)
}

func (p *planner) explain(c *copyset) (e backend.Explanation) {
	out, need := p.needOf(c)
	for _, s := range p.servers {
		e.Servers = append(e.Servers, backend.Verdict{Server: s.ID, Text: p.verdict(c, s, out, need)})
	}
	p.plan()
	e.Plan = p.describe(c, out, need)
	return e
}

// needOf returns the replica that should move, and why; nil for none.
func (p *planner) needOf(c *copyset) (out *server, need Need) {
	crowded, apart := p.crowded(c)
	for _, rule := range []struct {
		need Need
		bad  func(*server) bool
	}{
		{Repair, func(s *server) bool { return s.State == Gone || s.GivenUp }},
		{Relief, func(s *server) bool { return s.needsRelief() }},
		{apart, func(s *server) bool { return s == crowded }},
		{Retire, func(s *server) bool { return s.State == Retiring }},
	} {
		if i := slices.IndexFunc(c.peers, rule.bad); i >= 0 {
			return c.peers[i], rule.need
		}
	}
	return nil, 0
}

func (p *planner) describe(c *copyset, out *server, need Need) string {
	for _, s := range p.steps {
		switch {
		case s.Copyset != c.ID:
		case s.Need == Count && s.Out == 0:
			return fmt.Sprintf("it gets a replica on %s: %v", s.In.Name(), s.Need)
		case s.Need == Count:
			return fmt.Sprintf("it drops its replica on %s: %v", s.Out.Name(), s.Need)
		case s.Leader != 0:
			return fmt.Sprintf("%s shall lead instead of %s: %v", s.Leader.Name(), c.Leader.Name(), s.Need)
		default:
			return fmt.Sprintf("its replica on %s moves to %s: %v", s.Out.Name(), s.In.Name(), s.Need)
		}
	}
	switch {
	case c.leader == nil:
		return "nothing can change: it has no leader"
	case c.Changing || len(c.Copying) > 0:
		return "a replica is being made; nothing else changes meanwhile"
	case out == nil:
		return "it stays where it is"
	case p.waits[out.ID]:
		return fmt.Sprintf("its replica on %s is not made again yet: many servers fell silent at once, and may return; `curve-nbd cluster repair --go` does not wait", out.ID.Name())
	case c.leader.sends >= p.limit(need):
		return fmt.Sprintf("its replica on %s will move (%v) when %s, which has to send it, is done with other copies", out.ID.Name(), need, c.Leader.Name())
	default:
		return fmt.Sprintf("its replica on %s should move (%v), but no server can take it now", out.ID.Name(), need)
	}
}

// verdict explains why a server can or cannot take the replica on out. Call it before any step is planned.
func (p *planner) verdict(c *copyset, s, out *server, need Need) string {
	switch {
	case s == out:
		return "its replica should move: " + need.String()
	case slices.Contains(c.peers, s):
		return "it holds a replica"
	}
	limit := p.limit(need)
	if why := s.refusal(c, limit); why != "" {
		return why
	}
	if out == nil {
		return p.noBetter(c, s)
	}
	var fits func(*server) bool
	if need == Zones || need == Machines {
		fits = c.apartFrom(out)
	}
	n := c.sharing(s, out)
	if n > c.mayShare(out) || fits != nil && !fits(s) || n.machines() > p.fewestOnMachine(c, out) {
		if n.machines() > 0 && p.machines > 1 {
			return "another replica is on its machine " + s.Machine
		}
		return "another replica is in its zone " + s.Zone
	}
	if best := p.choose(c, out, limit, fits); best != nil && best != s {
		return fmt.Sprintf("%s is better: it is emptier, in a zone of its own, or shares copysets with the others", best.ID.Name())
	}
	return "it can take the replica"
}

// noBetter says why a replica does not move to s to make servers more equal.
func (p *planner) noBetter(c *copyset, s *server) string {
	for _, from := range c.peers {
		if p.isWorthAMove(from, s) && s.fillWith(c.weight) <= from.fillWith(-c.weight) && c.sharing(s, from) <= c.sharing(from, from) {
			return fmt.Sprintf("it is emptier than %s, and may get this or another replica", from.ID.Name())
		}
	}
	return "it is not so much emptier than those with a replica that a move would help"
}
