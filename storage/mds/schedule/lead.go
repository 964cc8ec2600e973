package schedule

import (
	"cmp"
	"slices"
)

const (
	// idleLoad is added to the load of each copyset, as a fraction of the mean load. So leaderships are spread even
	// without clients.
	idleLoad = 0.1
	// leadMargin keeps a leadership from moving unless the servers' loads differ by this fraction more than its own
	// load.
	leadMargin = 0.2
)

// lead moves leaderships so that all servers lead about the same load. A server hands over one leadership at a time,
// and only to a server that then leads less than the first did before, so leaderships do not oscillate. A server in
// maintenance hands over all.
func (p *planner) lead() {
	p.countLed()
	busy := slices.Clone(p.servers)
	slices.SortStableFunc(busy, func(a, b *server) int { return cmp.Compare(b.led, a.led) })
	for _, s := range busy {
		switch {
		case s.State == Maintained:
			p.evacuate(s)
		case p.LeaderRest > 0 && s.State != Gone && s.State != Silent && !s.handsOver:
			p.share(s)
		}
	}
}

func (p *planner) evacuate(s *server) {
	for _, c := range s.copysets {
		if c.leader != s {
			continue
		}
		if to, _ := c.leaderInstead(false); to != nil {
			p.handOver(c, to)
		}
	}
}

// share hands over the leadership of s that best evens out the load, if any is worth moving. A leader stays near its
// clients, because each of their writes would otherwise cross the network once more.
func (p *planner) share(s *server) {
	var best *copyset
	var to *server
	most := 0.0
	for _, c := range s.copysets {
		if c.leader != s || c.Near || p.now.Now.Sub(c.LeaderSince) < p.LeaderRest {
			continue
		}
		other, difference := c.leaderInstead(true)
		if gain := c.load * (difference - (1+leadMargin)*c.load); other != nil && gain > most {
			best, to, most = c, other, gain
		}
	}
	if best != nil {
		p.handOver(best, to)
	}
}

func (p *planner) handOver(c *copyset, to *server) {
	p.steps = append(p.steps, Step{Copyset: c.ID, Need: Lead, Leader: to.ID})
	c.leader.led -= c.load
	to.led += c.load
	c.leader.handsOver, to.handsOver = true, true
}

// leaderInstead returns the least loaded peer that could lead, or nil, and how much less it leads than the leader. With
// atRest, it skips peers that already take part in a handover.
func (c *copyset) leaderInstead(atRest bool) (best *server, difference float64) {
	if c.Changing || c.moved {
		return nil, 0
	}
	for _, s := range c.peers {
		if s != c.leader && c.canLead(s) && !(atRest && s.handsOver) && (best == nil || s.led < best.led) {
			best = s
		}
	}
	if best == nil {
		return nil, 0
	}
	return best, c.leader.led - best.led
}

// canLead reports whether a peer could serve the copyset.
func (c *copyset) canLead(s *server) bool {
	return s.State == Ready && s.Filled <= NoChunks && !slices.Contains(c.Copying, s.ID) && !slices.Contains(c.Behind, s.ID)
}

// countLed adds up what the servers lead.
func (p *planner) countLed() {
	sum := 0.0
	for _, c := range p.copysets {
		sum += c.Load
	}
	idle := 1.0
	if sum > 0 {
		idle = idleLoad * sum / float64(len(p.copysets))
	}
	for _, c := range p.copysets {
		c.load = c.Load + idle
		if c.leader != nil {
			c.leader.led += c.load
		}
	}
}
