package schedule

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"pgregory.net/rapid"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	gib = int64(1) << 30
	tb  = int64(1e12)
)

// simulation is a cluster that does what Plan says. Each copy goes at the same speed.
type simulation struct {
	t       rapid.TB
	v       View
	o       Policy
	rng     *rand.Rand
	speed   int64 // bytes a second
	copies  []*copying
	moves   int
	moved   int64
	leads   int
	slowest time.Duration
	plans   int
	planned time.Duration
}

// copying is a replica that is being made.
type copying struct {
	copyset int // place in the view
	to, out backend.ServerID
	left    int64
}

// usual is the policy of a cluster in normal operation.
var usual = Policy{Repairs: 2, Improvements: 1, Scatter: 120, LeaderRest: 5 * time.Minute}

func newSimulation(t rapid.TB, seed uint64) *simulation {
	return &simulation{t: t, o: usual, rng: rand.New(rand.NewPCG(seed, 1)), v: View{Now: time.Unix(1_700_000_000, 0)}, speed: 50 << 20, plans: 1}
}

func (s *simulation) add(n int, zones int, capacity func(i int) int64) {
	for range n {
		i := len(s.v.Servers)
		s.v.Servers = append(s.v.Servers, Server{ID: backend.ServerID(i + 1), Zone: fmt.Sprintf("zone-%d", i%zones), Capacity: capacity(i)})
	}
}

// fill makes copysets, whose sizes differ, so that a part of the capacity is used.
func (s *simulation) fill(copysets int, part float64) {
	capacity := int64(0)
	for _, server := range s.v.Servers {
		capacity += server.Capacity
	}
	for i, peers := range Place(s.v, s.o, copysets, 3) {
		size := part * float64(capacity) / float64(3*copysets) * (0.95 + 0.1*s.rng.Float64())
		s.v.Copysets = append(s.v.Copysets, Copyset{ID: backend.CopysetID(i + 1), Peers: peers, Bytes: int64(size), Leader: peers[i%3], LeaderSince: s.v.Now})
		for _, id := range peers {
			s.fillServer(id, int64(size))
		}
	}
}

func (s *simulation) server(id backend.ServerID) *Server { return &s.v.Servers[id-1] }

func (s *simulation) fillServer(id backend.ServerID, bytes int64) {
	s.server(id).Filled = s.server(id).filledWith(bytes)
}

// run lets time pass, with a plan for each step.
func (s *simulation) run(step time.Duration) []Step {
	s.v.Now = s.v.Now.Add(step)
	for _, c := range s.copies {
		c.left -= int64(step.Seconds() * float64(s.speed))
		if c.left > 0 {
			continue
		}
		copyset := &s.v.Copysets[c.copyset]
		copyset.Copying, copyset.Leaving, copyset.Changing = nil, nil, false
		if s.server(c.out).State != Gone {
			s.v.Spread = s.v.Now
		}
		s.fillServer(c.to, copyset.Bytes)
		s.fillServer(c.out, -copyset.Bytes)
	}
	s.copies = slices.DeleteFunc(s.copies, func(c *copying) bool { return c.left <= 0 })
	begun := time.Now()
	steps := Plan(s.v, s.o)
	took := time.Since(begun)
	s.slowest, s.planned, s.plans = max(s.slowest, took), s.planned+took, s.plans+1
	for _, one := range steps {
		s.take(one)
	}
	return steps
}

func (s *simulation) take(one Step) {
	i := int(one.Copyset) - 1
	c := &s.v.Copysets[i]
	if one.Leader != 0 {
		s.leads++
		c.Leader, c.LeaderSince = one.Leader, s.v.Now
		return
	}
	s.moves++
	s.moved += c.Bytes
	c.Peers = slices.Clone(c.Peers)
	c.Peers[slices.Index(c.Peers, one.Out)] = one.In
	if c.Leader == one.Out {
		c.Leader = c.Peers[(slices.Index(c.Peers, one.In)+1)%len(c.Peers)]
	}
	c.Copying, c.Changing = []backend.ServerID{one.In}, true
	if s.server(one.Out).State != Gone {
		c.Leaving = []backend.ServerID{one.Out}
	}
	s.copies = append(s.copies, &copying{copyset: i, to: one.In, out: one.Out, left: c.Bytes})
}

// settle runs until nothing moves, and returns how long that took.
func (s *simulation) settle(step, atMost time.Duration) time.Duration {
	s.t.Helper()
	for begun := s.v.Now; ; {
		steps := s.run(step)
		if len(s.copies) == 0 && !slices.ContainsFunc(steps, func(one Step) bool { return one.Leader == 0 }) {
			return s.v.Now.Sub(begun) - step
		}
		if s.v.Now.Sub(begun) > atMost {
			s.t.Fatalf("after %v, %d copies are still under way", atMost, len(s.copies))
		}
	}
}

// fills returns how full the emptiest and the fullest server are, in per cent.
func (s *simulation) fills() (least, most float64) {
	least = 100
	for _, one := range s.v.Servers {
		if one.State == Ready {
			part := 100 * one.Filled
			least, most = min(least, part), max(most, part)
		}
	}
	return least, most
}

// isWhole says whether there are three good replicas of everything, each in another zone.
func (s *simulation) isWhole() bool {
	for i := range s.v.Copysets {
		c := &s.v.Copysets[i]
		zones := map[string]bool{}
		for _, id := range c.Peers {
			if s.server(id).State != Ready {
				return false
			}
			zones[s.server(id).Zone] = true
		}
		if len(zones) < 3 || len(c.Copying) > len(c.Leaving) {
			return false
		}
	}
	return true
}
