//go:build !race

// A plan has one goroutine, and with the race detector these simulations would take minutes.

package schedule

import (
	"math"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/tier"
)

// newLarge has 1000 servers of 8 and 16 TB in 40 zones.
func newLarge(t testing.TB, perServer int) *simulation {
	s := newSimulation(t, 7)
	s.add(1000, 40, func(i int) int64 { return 8 * tb * int64(1+i/40%2) })
	s.fill(1000*perServer/3, 0.58)
	return s
}

// figures are what a phase of a simulation took.
type figures struct {
	took        time.Duration
	moves       int
	least, most float64 // how full servers are, in per cent
}

// phase ends a phase, and begins the next one.
func (s *simulation) phase(t *testing.T, what string, took time.Duration) figures {
	f := figures{took: took, moves: s.moves}
	f.least, f.most = s.fills()
	t.Logf("%s: %v, %d moves of %d TB, servers %.0f to %.0f %% full; a plan takes %v, at most %v",
		what, took, s.moves, s.moved/tb, f.least, f.most, (s.planned / time.Duration(max(s.plans, 1))).Round(10*time.Microsecond), s.slowest.Round(time.Millisecond))
	s.moves, s.moved, s.planned, s.plans, s.slowest = 0, 0, 0, 0, 0
	return f
}

// drift has clients write and remove data for a day. As every volume is spread over all copysets, these grow and
// shrink by a tenth together, and by half a per cent each for itself.
func (s *simulation) drift() {
	sizes := make([]int64, len(s.v.Copysets))
	for i := range sizes {
		sizes[i] = s.v.Copysets[i].Bytes
	}
	for round := range 24 * 2 {
		for i := range s.v.Copysets {
			c := &s.v.Copysets[i]
			wave := 1 + 0.1*math.Sin(float64(round)/8) + 0.005*(math.Sin(float64(round)/7+float64(i))-math.Sin(float64(i)))
			now := int64(wave * float64(sizes[i]))
			if len(c.Copying) > 0 {
				continue // the simulation counts its size when it is complete
			}
			for _, id := range c.Peers {
				s.fillServer(id, now-c.Bytes)
			}
			c.Bytes = now
		}
		s.run(30 * time.Minute)
	}
}

// TestALargeCluster grows, loses a zone and lives through a day. The limits are those of the first simulation of
// the design, or better.
func TestALargeCluster(t *testing.T) {
	tier.SkipQuick(t)
	for _, c := range []struct {
		replicas int     // of each server
		width    float64 // between the emptiest and the fullest server, in points
		growth   time.Duration
		repair   time.Duration
	}{
		{6, 16, 24 * time.Hour, 191 * time.Minute},
		{30, 4, 24 * time.Hour, 39 * time.Minute},
	} {
		s := newLarge(t, c.replicas)
		t.Logf("%d replicas on each server", c.replicas)
		s.phase(t, "new", 0)
		if f := s.phase(t, "balanced", s.settle(10*time.Minute, 100*time.Hour)); f.most-f.least > c.width {
			t.Errorf("servers are %.1f to %.1f %% full, want %.0f points at most", f.least, f.most, c.width)
		}
		s.drift()
		if f := s.phase(t, "a day of drift", 24*time.Hour); f.moves > 0 {
			t.Errorf("%d replicas moved though nothing happened", f.moves)
		}
		s.add(100, 40, func(int) int64 { return 8 * tb })
		if f := s.phase(t, "100 more servers", s.settle(10*time.Minute, 100*time.Hour)); f.took > c.growth {
			t.Errorf("the new servers have their share after %v", f.took)
		}
		s.speed = 100 << 20
		s.loseZone("zone-7")
		begun := s.v.Now
		for !s.isWhole() {
			s.run(time.Minute)
		}
		if f := s.phase(t, "a zone is lost", s.v.Now.Sub(begun)); f.took > c.repair {
			t.Errorf("all is whole again after %v", f.took)
		}
	}
}

func (s *simulation) loseZone(zone string) {
	for i := range s.v.Servers {
		if s.v.Servers[i].Zone == zone {
			s.v.Servers[i].State, s.v.Servers[i].SilentSince = Gone, s.v.Now
		}
	}
	for i := range s.v.Copysets {
		c := &s.v.Copysets[i]
		for s.server(c.Leader).State == Gone {
			c.Leader, c.LeaderSince = c.Peers[s.rng.IntN(len(c.Peers))], s.v.Now
		}
	}
}

// TestLeadersFollowTheLoad: for a day, some copysets have most of the operations, and others later.
func TestLeadersFollowTheLoad(t *testing.T) {
	tier.SkipQuick(t)
	s := newSimulation(t, 3)
	s.add(100, 10, func(int) int64 { return 8 * tb })
	s.fill(1000, 0.5)
	weights := make([]float64, len(s.v.Copysets))
	for i := range weights {
		weights[i] = 100 + 900*s.rng.Float64()
	}
	for i := range s.v.Copysets {
		s.v.Copysets[i].LeaderSince = s.v.Now.Add(-time.Hour)
	}
	const step = 30 * time.Second
	off, looks := 0, 0
	for at := time.Duration(0); at < 24*time.Hour; at += step {
		for i := range s.v.Copysets {
			s.v.Copysets[i].Load = weights[i] * (1 + 0.8*math.Sin(2*math.Pi*at.Hours()/12+float64(i)))
		}
		before := s.v
		before.Copysets = append([]Copyset(nil), s.v.Copysets...)
		for _, one := range s.run(step) {
			if one.Leader == 0 {
				continue
			}
			if rested := s.v.Now.Sub(before.Copysets[one.Copyset-1].LeaderSince); rested < usual.LeaderRest {
				t.Fatalf("%+v after %v", one, rested)
			}
		}
		if at > 30*time.Minute {
			looks++
			if !s.leadsEvenly() {
				off++
			}
		}
	}
	t.Logf("%d leaderships moved in a day; in %d of %d looks, a server led too much", s.leads, off, looks)
	if off*100 > looks {
		t.Errorf("in %d of %d looks, a server led a copyset more or less than its share", off, looks)
	}
}

// leadsEvenly says whether every server leads its share of the operations, but for one of its copysets.
func (s *simulation) leadsEvenly() bool {
	led, largest := make([]float64, len(s.v.Servers)), 0.0
	sum := 0.0
	for _, c := range s.v.Copysets {
		led[c.Leader-1] += c.Load
		largest = max(largest, c.Load)
		sum += c.Load
	}
	for _, one := range led {
		if math.Abs(one-sum/float64(len(led))) > largest {
			return false
		}
	}
	return true
}

func TestLeaderStaysNearItsClients(t *testing.T) {
	for _, near := range []bool{false, true} {
		s := newSimulation(t, 3)
		s.add(3, 1, func(int) int64 { return tb })
		s.fill(2, 0.1)
		for i := range s.v.Copysets {
			c := &s.v.Copysets[i]
			c.Leader, c.LeaderSince, c.Load, c.Near = 1, s.v.Now.Add(-time.Hour), 1000, near
		}
		s.run(time.Minute)
		if moved := s.leads > 0; moved == near {
			t.Errorf("near %v: %d leaderships have moved", near, s.leads)
		}
	}
}
