package schedule

// crowding says how many other replicas of a copyset share a failure domain with one replica. Less is
// better, and a shared machine outweighs any number of shared zones.
type crowding int

// oneMachine is the crowding of one other replica on the same machine. One in the same zone counts 1.
const oneMachine crowding = 1 << 8

func (n crowding) machines() int { return int(n / oneMachine) }
func (n crowding) zones() int    { return int(n % oneMachine) }

// sharing is the crowding of a replica on s, not counting the replica on out.
func (c *copyset) sharing(s, out *server) (n crowding) {
	for _, peer := range c.peers {
		if peer == out || peer == s {
			continue
		}
		if peer.machine == s.machine {
			n += oneMachine
		}
		if peer.zone == s.zone {
			n++
		}
	}
	return n
}

// mayShare returns the most crowding that a replacement for out may have. That is the crowding of out, unless out is
// lost or retiring.
func (c *copyset) mayShare(out *server) crowding {
	if out.isGoing() {
		return crowding(len(c.peers)) * oneMachine
	}
	return c.sharing(out, out)
}

// apartFrom returns a filter for the replacements of out that improve the failure domains: they share a machine with
// fewer replicas, or with as many while they are alone in their zone.
func (c *copyset) apartFrom(out *server) func(*server) bool {
	now := c.sharing(out, out)
	return func(s *server) bool {
		n := c.sharing(s, out)
		return n < now && (n.machines() < now.machines() || n.zones() == 0)
	}
}

// crowded returns the replica that shares most with the others, and the need to move it; nil if there is
// none. In a cluster on a single machine only zones count.
func (p *planner) crowded(c *copyset) (out *server, need Need) {
	var most crowding
	for _, s := range c.peers {
		n := c.sharing(s, s)
		if p.machines == 1 {
			n = crowding(n.zones())
		}
		if n > most || n == most && n > 0 && !out.isGoing() {
			out, most = s, n
		}
	}
	if most.machines() > 0 {
		return out, Machines
	}
	return out, Zones
}

// fewestOnMachine is the least number of replicas with which the replacement of out has to share a machine,
// if it may wait for servers that are busy with other copies.
func (p *planner) fewestOnMachine(c *copyset, out *server) int {
	fewest := len(c.peers)
	for _, s := range p.servers {
		if s.canTake(c, anyCopies) {
			fewest = min(fewest, c.sharing(s, out).machines())
			if fewest == 0 {
				break
			}
		}
	}
	return fewest
}
