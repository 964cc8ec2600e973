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

// replaceUnfinished replaces at once a peer that has to go, is cut off or full, before it has its data: it would never
// get them.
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

// anyCopies is the limit for a copy that takes the place of another.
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

// isGoing says whether the replicas of a server have to go to others.
func (s *server) isGoing() bool { return s.State == Gone || s.State == Retiring }

// keeps says whether a server works and shall have what it has.
func (s *server) keeps() bool {
	return s.State == Ready || s.State == Unhealthy || s.State == Maintained
}

// needsRelief says whether a server will be nearly full though some replicas are leaving it.
func (s *server) needsRelief() bool {
	return s.keeps() && s.filledWith(-s.going) > NoChunks
}

// separate brings copysets onto as many machines, and into as many zones, as there are.
func (p *planner) separate() {
	for _, c := range p.copysets {
		if s, need := p.crowded(c); s != nil && c.canSpare(s) {
			p.replace(c, s, need, c.apartFrom(s))
		}
	}
}

// retire empties the servers that shall go.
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
	// ordinary is the weight of an ordinary replica, and replica the part that it takes of an ordinary server.
	ordinary, replica float64
	// waits are servers that are not given up yet: see waiting.
	waits map[backend.ServerID]bool
	// introduced: the partners of all servers are known. They are needed only for a choice.
	introduced bool
	// spreading: replicas are moving to make servers more equal.
	spreading bool
	steps     []Step
}

// server is a server with what is on its way.
type server struct {
	Server
	at, zone int // its place among all, -1 for one that is not known, and the number of its zone
	machine  int // the number of its machine
	// capacity is never 0, and weight is that of all copysets that it shall hold.
	capacity, weight float64
	copysets         []*copyset
	// After the steps so far, it holds so many replicas with so many bytes.
	held  int
	bytes int64
	// coming and going are the bytes of the replicas that it gets and that leave it. It gets and sends so many
	// copies now, and so many replicas are leaving it.
	coming, going        int64
	gets, sends, leaving int
	partners             serverSet
	// led is the load of what it leads. handsOver: a leadership goes from it or to it.
	led       float64
	handsOver bool
}

// fillWith is how full the server is with so much more, if every copyset takes its weight.
func (s *server) fillWith(weight float64) float64 { return (s.weight + weight) / s.capacity }

type copyset struct {
	*Copyset
	peers  []*server // a peer that is not known counts as gone
	leader *server   // nil for none
	weight float64
	load   float64
	// copying: a peer that stays gets its data.
	copying, moved bool
}

// canChange says whether a peer may be replaced.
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

// canSpare says that all other replicas are well, so that it takes no risk to replace that of out for the better.
func (c *copyset) canSpare(out *server) bool { return c.canChange() && c.othersAreHealthy(out) }

func (c *copyset) othersAreHealthy(out *server) bool {
	return !slices.ContainsFunc(c.peers, func(s *server) bool {
		return s != out && (s.State == Gone || s.State == Silent || slices.Contains(c.Behind, s.ID))
	})
}
