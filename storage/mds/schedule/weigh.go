package schedule

import (
	"cmp"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// leastShare sets the least weight of a replica, as a fraction of its mean size in a full cluster. A replica weighs its
// bytes, but at least this much. So empty copysets are spread too, and small differences cause no moves.
const leastShare = 0.1

// newPlanner prepares a plan. more is the number of empty replicas that the caller is about to add.
func newPlanner(v View, o Policy, more int) *planner {
	p := &planner{Policy: o, now: v, servers: make([]*server, len(v.Servers)), copysets: make([]*copyset, len(v.Copysets))}
	zones, machines := map[string]int{}, map[string]int{}
	for i, s := range v.Servers {
		if _, known := zones[s.Zone]; !known {
			zones[s.Zone] = len(zones)
		}
		if _, known := machines[s.Machine]; !known || s.Machine == "" {
			machines[s.Machine] = p.machines
			p.machines++
		}
		p.servers[i] = &server{Server: s, at: i, zone: zones[s.Zone], machine: machines[s.Machine]}
	}
	p.measure()
	peers := make([]*server, 0, 3*len(v.Copysets))
	for i := range v.Copysets {
		c := &v.Copysets[i]
		from := len(peers)
		for _, id := range c.Peers {
			peers = append(peers, p.peer(id))
		}
		p.copysets[i] = &copyset{Copyset: c, leader: p.server(c.Leader), peers: peers[from:len(peers):len(peers)]}
	}
	p.weigh(len(peers) + more)
	p.count()
	p.spreading = v.Now.Sub(v.Spread) < spreadRest
	p.waits = p.waiting()
	return p
}

func (p *planner) server(id backend.ServerID) *server {
	i, ok := slices.BinarySearchFunc(p.servers, id, func(s *server, id backend.ServerID) int { return cmp.Compare(s.ID, id) })
	if !ok {
		return nil
	}
	return p.servers[i]
}

func (p *planner) peer(id backend.ServerID) *server {
	if s := p.server(id); s != nil {
		return s
	}
	return &server{Server: Server{ID: id, State: Gone}, at: -1, zone: -1, machine: -int(id), capacity: 1}
}

// measure sets the capacities. A server that has not reported one gets the mean.
func (p *planner) measure() {
	known, sum := 0, 0.0
	for _, s := range p.servers {
		if s.Capacity > 0 {
			known++
			sum += float64(s.Capacity)
		}
	}
	for _, s := range p.servers {
		switch {
		case s.Capacity > 0:
			s.capacity = float64(s.Capacity)
		case known > 0:
			s.capacity = sum / float64(known)
		default:
			s.capacity = 1
		}
	}
}

// weigh sets the weights of the copysets and the servers.
func (p *planner) weigh(replicas int) {
	capacity, usable := 0.0, 0
	for _, s := range p.servers {
		if s.State != Gone {
			capacity += s.capacity
			usable++
		}
	}
	if replicas == 0 || usable == 0 {
		return
	}
	least := leastShare * capacity / float64(replicas)
	sum := least * float64(replicas)
	for _, c := range p.copysets {
		c.weight = max(float64(c.Bytes), least)
		for _, s := range c.peers {
			sum += c.weight - least
			s.weight += c.weight
			s.held, s.bytes = s.held+1, s.bytes+c.Bytes
			s.copysets = append(s.copysets, c)
		}
	}
	p.ordinary = sum / float64(replicas)
	p.replica = p.ordinary / (capacity / float64(usable))
}

// count records the copies that are running already.
func (p *planner) count() {
	for _, c := range p.copysets {
		for _, id := range c.Copying {
			s := p.server(id)
			if s == nil || c.leader == nil || s.isGoing() {
				continue
			}
			c.copying = true
			s.gets++
			s.coming += c.Bytes
			c.leader.sends++
		}
		for _, id := range c.Leaving {
			if s := p.server(id); s != nil {
				s.leaving++
				s.going += c.Bytes
			}
		}
	}
}
