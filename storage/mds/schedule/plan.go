package schedule

import (
	"cmp"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// Plan returns the steps to take now.
func Plan(v View, o Policy) (steps []Step) {
	for _, pool := range v.pools(o) {
		p := newPlanner(pool, o, 0)
		p.plan()
		steps = append(steps, p.steps...)
	}
	return steps
}

func (p *planner) plan() {
	p.replaceUnfinished()
	p.keepLeaving()
	p.shrink()
	p.repair()
	p.widen()
	p.relieve()
	p.separate()
	p.retire()
	p.spread()
	p.exchange()
	p.lead()
}

// replaceUnfinished replaces a new peer that would never finish its copy, because it is lost, retiring, cut off or
// full.
func (p *planner) replaceUnfinished() {
	for _, c := range p.copysets {
		if !c.Changing || len(c.Copying) == 0 || c.leader == nil || c.leader.State == Gone {
			continue
		}
		for _, s := range c.peers {
			if (s.isGoing() || s.CutOff || s.Filled >= backend.NoChanges) && slices.Contains(c.Copying, s.ID) && !c.moved {
				if in := p.choose(c, s, anyCopies, nil); in != nil {
					p.take(c, s, in, Repair)
				}
			}
		}
	}
}

// anyCopies stands for no limit on the copies of a server.
const anyCopies = 1 << 30

// relieve moves replicas away from servers that are nearly full, large ones first.
func (p *planner) relieve() {
	for _, s := range p.servers {
		if !s.needsRelief() {
			continue
		}
		held := slices.Clone(s.copysets)
		slices.SortStableFunc(held, func(a, b *copyset) int { return cmp.Compare(b.Bytes, a.Bytes) })
		for _, c := range held {
			if s.leaving < p.Improvements && c.canSpare(s) && p.replace(c, s, Relief, nil) {
				s.leaving++
			}
		}
	}
}

// isGoing reports whether the replicas of a server have to go to others.
func (s *server) isGoing() bool { return s.State == Gone || s.State == Retiring }

// keeps reports whether a server is running and keeps its replicas.
func (s *server) keeps() bool {
	return s.State == Ready || s.State == Unhealthy || s.State == Maintained
}

// needsRelief reports whether a server stays nearly full even after the replicas that are leaving it have gone.
func (s *server) needsRelief() bool {
	return s.keeps() && s.filledWith(-s.going) > NoChunks
}

// separate spreads each copyset over as many machines and zones as possible.
func (p *planner) separate() {
	for _, c := range p.copysets {
		if s, need := p.crowded(c); s != nil && c.canSpare(s) {
			p.replace(c, s, need, c.apartFrom(s))
		}
	}
}

// retire moves the replicas off retiring servers.
func (p *planner) retire() {
	for _, s := range p.servers {
		if s.State != Retiring {
			continue
		}
		for _, c := range s.copysets {
			if c.canChange() {
				p.replace(c, s, Retire, nil)
			}
		}
	}
}

// planner has the view, with what has been decided so far.
type planner struct {
	Policy
	now      View
	servers  []*server // by id
	copysets []*copyset
	machines int // how many machines the servers are on
	// ordinary is the mean weight of a replica. replica is the fraction of a server of mean capacity that this weight
	// takes.
	ordinary, replica float64
	// waits has the lost servers whose repair waits because of a mass outage: see waiting.
	waits map[backend.ServerID]bool
	// partnersKnown says that the partners of all servers have been computed. That is done only when a choice needs them.
	partnersKnown bool
	// spreading says that balancing is under way, which lowers the threshold for further moves.
	spreading bool
	steps     []Step
}

// server is a Server with the effects of the running copies and of the steps so far.
type server struct {
	Server
	at, zone int // its index in planner.servers (-1 for an unknown server), and the number of its zone
	machine  int // the number of its machine
	// capacity is never 0. weight is the sum of the weights of the copysets of which it is a peer.
	capacity, weight float64
	copysets         []*copyset
	// held and bytes are the number and the size of its replicas after the steps so far.
	held  int
	bytes int64
	// coming and going are the bytes of the replicas that it is receiving, and of those that are leaving it. gets and
	// sends count its running copies, and leaving the replicas that are leaving it.
	coming, going        int64
	gets, sends, leaving int
	partners             serverSet
	// led is the load of the copysets that it leads. handsOver says that this plan moves a leadership from or to it.
	led       float64
	handsOver bool
}

// fillWith returns how full the server would be with this additional weight, if each copyset took as much space as it
// weighs.
func (s *server) fillWith(weight float64) float64 { return (s.weight + weight) / s.capacity }

type copyset struct {
	*Copyset
	peers  []*server // a peer that is not known counts as gone
	leader *server   // nil for none
	weight float64
	load   float64
	// copying says that a peer that stays is receiving its data. moved says that this plan has a step for the copyset
	// already.
	copying, moved bool
}

// canChange reports whether a peer may be replaced.
func (c *copyset) canChange() bool {
	return !c.moved && !c.Changing && !c.copying && c.leader != nil && c.leader.State != Gone
}

// heard is how many replicas are on servers that report.
func (c *copyset) heard() (n int) {
	for _, s := range c.peers {
		if s.State != Gone && s.State != Silent && !s.GivenUp {
			n++
		}
	}
	return n
}

// canSpare reports whether the replica on out can move without risk, because all others are healthy.
func (c *copyset) canSpare(out *server) bool { return c.canChange() && c.othersAreHealthy(out) }

func (c *copyset) othersAreHealthy(out *server) bool {
	return !slices.ContainsFunc(c.peers, func(s *server) bool {
		return s != out && (s.State == Gone || s.State == Silent || slices.Contains(c.Behind, s.ID))
	})
}
