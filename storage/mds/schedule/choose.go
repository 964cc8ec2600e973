package schedule

import (
	"fmt"
	"math"
	"math/bits"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// limit is how many copies a server may send or receive for a need.
func (p *planner) limit(n Need) int {
	switch n {
	case Repair:
		return p.Repairs
	case Retire, Count:
		return max(p.Improvements, 1)
	}
	return p.Improvements
}

// replace moves the replica on out to the best server that fits accepts; nil accepts all. It returns false if there is
// none, or if the leader, which sends the copy, is busy.
func (p *planner) replace(c *copyset, out *server, n Need, fits func(*server) bool) bool {
	if c.leader.sends >= p.limit(n) {
		return false
	}
	in := p.choose(c, out, p.limit(n), fits)
	if in == nil {
		return false
	}
	p.take(c, out, in, n)
	return true
}

// take adds the step that moves a replica from out to in, and updates the planner's figures.
func (p *planner) take(c *copyset, out, in *server, n Need) {
	p.steps = append(p.steps, Step{Copyset: c.ID, Need: n, Out: out.ID, In: in.ID})
	c.moved = true
	out.weight -= c.weight
	in.weight += c.weight
	out.held, out.bytes = out.held-1, out.bytes-c.Bytes
	in.held, in.bytes = in.held+1, in.bytes+c.Bytes
	in.coming += c.Bytes
	in.gets++
	c.leader.sends++
}

// refusal returns why a server cannot take a replica, or "" if it can. It does not consider failure domains.
func (s *server) refusal(c *copyset, limit int) string {
	switch {
	case slices.Contains(c.peers, s):
		return "it holds a replica"
	case s.State != Ready:
		return stateTexts[s.State]
	case s.Filled > NoReplicas:
		return fmt.Sprintf("it is %.0f %% full", 100*s.Filled)
	case !s.hasRoom(c):
		return fmt.Sprintf("it would be more than %.0f %% full with what is on its way", 100*NoReplicas)
	case s.gets >= limit:
		return "it is busy with other copies"
	}
	return ""
}

var stateTexts = [...]string{
	Unhealthy: "it reports trouble", Maintained: "it is in maintenance", Silent: "it is silent", Gone: "it is lost", Retiring: "it retires, or has retired",
}

func (s *server) hasRoom(c *copyset) bool { return s.filledWith(s.coming+c.Bytes) <= NoReplicas }

// canTake is the test of refusal, without the cost of formatting a reason.
func (s *server) canTake(c *copyset, limit int) bool {
	return s.State == Ready && s.gets < limit && s.hasRoom(c) && !slices.Contains(c.peers, s)
}

// rank orders the candidates for a replica. Lower is better, and earlier elements count first. For choose they are:
//
//	0  its crowding: how many other replicas share its machine and its zone
//	1  how full it would be, in replicas
//	2  how many servers would exceed Policy.Scatter
//	3  with how many of the peers it shares copysets already
//	4  a pseudo-random number, which spreads a server's copysets over many others
//
// The more servers share copysets, the more of them copy when one is lost. But more combinations of lost servers then
// lose data.
type rank [5]int

func (r rank) less(than rank) bool { return slices.Compare(r[:], than[:]) < 0 }

// choose returns the best replacement for out among the servers that fits accepts, or nil. It returns nil rather than
// share a machine if a busy server would avoid that.
func (p *planner) choose(c *copyset, out *server, limit int, fits func(*server) bool) *server {
	crowd := c.mayShare(out)
	var best *server
	var least rank
	for _, s := range p.servers {
		if !s.canTake(c, limit) || fits != nil && !fits(s) {
			continue
		}
		r := rank{int(c.sharing(s, out)), p.inReplicas(s.fillWith(c.weight))}
		if crowding(r[0]) > crowd || best != nil && slices.Compare(r[:2], least[:2]) > 0 {
			continue
		}
		r[2], r[3] = p.scatterCost(s, c.peers, out)
		r[4] = tieBreak(c.ID, s.ID)
		if best == nil || r.less(least) {
			best, least = s, r
		}
	}
	if n := crowding(least[0]).machines(); n > 0 && n > p.fewestOnMachine(c, out) {
		return nil
	}
	return best
}

// tieBreak returns a deterministic pseudo-random number that breaks ties.
func tieBreak(c backend.CopysetID, s backend.ServerID) int {
	n := (uint64(c)<<32 | uint64(s)) * 0x9e3779b97f4a7c15
	return int((n ^ n>>32) & math.MaxUint32)
}

// inReplicas converts a fullness into a whole number of ordinary replicas, so that servers which differ by less compare
// as equal.
func (p *planner) inReplicas(fill float64) int {
	if p.replica == 0 {
		return 0
	}
	return int(fill/p.replica + 0.5)
}

// serverSet is a bit for each server.
type serverSet []uint64

func (set serverSet) has(s *server) bool { return set[s.at/64]>>(s.at%64)&1 == 1 }
func (set serverSet) add(s *server)      { set[s.at/64] |= 1 << (s.at % 64) }

func (set serverSet) size() (n int) {
	for _, word := range set {
		n += bits.OnesCount64(word)
	}
	return n
}

// addPartners records that servers share a copyset, which makes them partners.
func (p *planner) addPartners(peers []*server) {
	for _, s := range peers {
		if s.partners == nil {
			s.partners = make(serverSet, len(p.servers)/64+1)
		}
		for _, other := range peers {
			if other != s && other.at >= 0 {
				s.partners.add(other)
			}
		}
	}
}

// scatterCost returns how many servers would have more than Policy.Scatter partners if s replaced out among the peers,
// and how many of the remaining peers are its partners already.
func (p *planner) scatterCost(s *server, peers []*server, out *server) (tooMany, known int) {
	if !p.partnersKnown {
		for _, c := range p.copysets {
			p.addPartners(c.peers)
		}
		p.partnersKnown = true
	}
	fresh := 0
	for _, other := range peers {
		switch {
		case other == out || other.at < 0:
		case s.partners != nil && s.partners.has(other):
			known++
		default:
			fresh++
			if other.partners.size()+1 > p.Scatter {
				tooMany++
			}
		}
	}
	if fresh > 0 && s.partners.size()+fresh > p.Scatter {
		tooMany++
	}
	return tooMany, known
}
