package schedule

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/opencurve/curve-nbd/backend"
)

// drawCluster is a cluster in any condition.
func drawCluster(t *rapid.T) View {
	v := View{Now: time.Unix(1_700_000_000, 0)}
	zones := rapid.IntRange(1, 5).Draw(t, "zones")
	rng := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 0))
	states := []State{Ready, Ready, Ready, Ready, Unhealthy, Maintained, Silent, Gone, Retiring}
	if rapid.Bool().Draw(t, "calm") {
		states = states[:1]
	}
	for i := range rapid.IntRange(3, 12).Draw(t, "servers") {
		s := Server{ID: backend.ServerID(i + 1), Zone: fmt.Sprint(rng.IntN(zones)), Capacity: tb * int64(1+rng.IntN(3)), State: states[rng.IntN(len(states))]}
		if s.State == Silent || s.State == Gone {
			s.SilentSince = v.Now.Add(-time.Duration(rng.IntN(3600)) * time.Second)
		}
		v.Servers = append(v.Servers, s)
	}
	for i := range rapid.IntRange(1, 30).Draw(t, "copysets") {
		c := Copyset{ID: backend.CopysetID(i + 1), Bytes: rng.Int64N(tb / 5), Load: 1000 * rng.Float64()}
		for _, at := range rng.Perm(len(v.Servers))[:3] {
			c.Peers = append(c.Peers, v.Servers[at].ID)
			v.Servers[at].Filled = v.Servers[at].filledWith(c.Bytes)
		}
		for _, id := range c.Peers {
			if state := v.Servers[id-1].State; state != Silent && state != Gone && c.Leader == 0 {
				c.Leader = id
			}
		}
		if c.Leader != 0 && rng.IntN(6) == 0 {
			c.Copying, c.Changing = []backend.ServerID{c.Peers[rng.IntN(3)]}, true
			if c.Copying[0] == c.Leader {
				c.Copying, c.Changing = nil, false
			}
		}
		v.Copysets = append(v.Copysets, c)
	}
	return v
}

// TestStepsAreSafe: whatever a cluster looks like, no step makes it worse where it counts.
func TestStepsAreSafe(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v := drawPools(t)
		server := func(id backend.ServerID) *Server { return &v.Servers[id-1] }
		zonesOf := func(ids []backend.ServerID) int {
			zones := map[string]bool{}
			for _, id := range ids {
				zones[server(id).Zone] = true
			}
			return len(zones)
		}
		coming := map[backend.ServerID]int64{}
		copies := map[backend.ServerID]int{}
		for _, c := range v.Copysets {
			for _, id := range c.Copying {
				if s := server(id).State; s != Gone && s != Retiring {
					coming[id] += c.Bytes
					copies[id]++
				}
			}
		}
		moved := map[backend.CopysetID]bool{}
		for _, s := range Plan(v, usual) {
			c := v.Copysets[s.Copyset-1]
			if moved[s.Copyset] {
				t.Fatalf("%+v: it changes twice", s)
			}
			moved[s.Copyset] = true
			if s.Leader != 0 {
				if to := server(s.Leader); to.State != Ready || !slices.Contains(c.Peers, s.Leader) || s.Leader == c.Leader || c.Changing {
					t.Fatalf("%+v: server %+v, copyset %+v", s, *to, c)
				}
				continue
			}
			in, out := server(s.In), server(s.Out)
			if in.State != Ready || in.Pool != c.Pool || slices.Contains(c.Peers, s.In) || !slices.Contains(c.Peers, s.Out) {
				t.Fatalf("%+v: server %+v gets a replica of %+v", s, *in, c)
			}
			if c.Leader == 0 || c.Changing && out.State != Gone && out.State != Retiring && (out.Filled < backend.NoChanges || !slices.Contains(c.Copying, s.Out)) {
				t.Fatalf("%+v: %+v cannot change", s, c)
			}
			coming[s.In] += c.Bytes
			if in.filledWith(coming[s.In]) > NoReplicas+1e-9 {
				t.Fatalf("%+v: the server will be %.2f full", s, in.filledWith(coming[s.In]))
			}
			if s.Need == Repair {
				continue
			}
			after := slices.Clone(c.Peers)
			after[slices.Index(after, s.Out)] = s.In
			if s.Need != Retire && zonesOf(after) < zonesOf(c.Peers) {
				t.Fatalf("%+v: %d zones, were %d", s, zonesOf(after), zonesOf(c.Peers))
			}
			copies[s.In]++
			if copies[s.In] > usual.Improvements {
				t.Fatalf("%+v: %d copies at once", s, copies[s.In])
			}
		}
	})
}

// TestMovesEnd: a cluster without trouble gets even, and then rests, whatever its copysets are like.
func TestMovesEnd(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := newSimulation(t, rapid.Uint64().Draw(t, "seed"))
		zones := rapid.IntRange(1, 5).Draw(t, "zones")
		s.add(rapid.IntRange(3, 6).Draw(t, "first"), zones, func(int) int64 { return tb * int64(1+s.rng.IntN(3)) })
		s.fill(rapid.IntRange(1, 20).Draw(t, "copysets"), 0.9*rapid.Float64Range(0, 0.9).Draw(t, "filled"))
		s.add(rapid.IntRange(0, 5).Draw(t, "more"), zones, func(int) int64 { return tb * int64(1+s.rng.IntN(3)) })
		for range 20 { // leaders too
			s.settle(10*time.Minute, 1000*time.Hour)
		}
		moves, leads := s.moves, s.leads
		for range 20 {
			s.run(10 * time.Minute)
		}
		if s.moves != moves || s.leads != leads {
			t.Fatalf("%d moves and %d more, %d leaders and %d more", moves, s.moves-moves, leads, s.leads-leads)
		}
	})
}

func TestAnOutageIsNoLoss(t *testing.T) {
	s := newSimulation(t, 1)
	s.add(12, 4, func(int) int64 { return tb })
	s.fill(40, 0.3)
	s.settle(time.Minute, 100*time.Hour)
	silence := func(from, to int, apart time.Duration) {
		for i := from; i < to; i++ {
			s.v.Servers[i].State, s.v.Servers[i].SilentSince = Gone, s.v.Now.Add(time.Duration(i)*apart)
		}
		for i := range s.v.Copysets {
			c := &s.v.Copysets[i]
			c.Leader = 0
			for _, id := range c.Peers {
				if s.server(id).State == Ready {
					c.Leader = id
				}
			}
		}
	}
	before := slices.Clone(s.v.Servers)
	silence(0, 4, 10*time.Second)
	if steps := Plan(s.v, s.o); len(steps) > 0 || len(Waiting(s.v, s.o)) != 4 {
		t.Errorf("a third fell silent in 40 s: %d steps, %v wait", len(steps), Waiting(s.v, s.o))
	}
	s.o.Confirmed = s.v.Now.Add(time.Hour)
	if steps := Plan(s.v, s.o); len(steps) == 0 || len(Waiting(s.v, s.o)) != 0 {
		t.Errorf("they are given up: %d steps, %v wait", len(steps), Waiting(s.v, s.o))
	}
	s.o.Confirmed = time.Time{}
	silence(0, 4, time.Minute)
	if steps := Plan(s.v, s.o); len(steps) == 0 {
		t.Error("they fell silent one after the other, and nothing is made again")
	}
	copy(s.v.Servers, before)
	silence(0, 3, 0)
	if steps := Plan(s.v, s.o); len(steps) == 0 {
		t.Error("a quarter fell silent, and nothing is made again")
	}
}

func TestNobodyLeadsInMaintenance(t *testing.T) {
	s := newSimulation(t, 1)
	s.add(6, 3, func(int) int64 { return tb })
	s.fill(30, 0.3)
	s.v.Servers[0].State = Maintained
	o := Policy{Repairs: 2} // also while there is no time for improvements
	for _, one := range Plan(s.v, o) {
		s.take(one)
	}
	for _, c := range s.v.Copysets {
		if c.Leader == 1 {
			t.Errorf("it still leads %v", c.ID)
		}
	}
	if s.moves != 0 {
		t.Errorf("%d replicas moved", s.moves)
	}
}

func TestACopyToAServerThatHasFilledUpGoesToAnother(t *testing.T) {
	s := newSimulation(t, 1)
	s.add(5, 5, func(int) int64 { return tb })
	s.v.Copysets = []Copyset{{ID: 1, Peers: []backend.ServerID{1, 2, 4}, Copying: []backend.ServerID{4}, Changing: true, Bytes: gib, Leader: 1}}
	s.server(3).State = Gone
	s.server(4).State, s.server(4).Filled = Unhealthy, backend.NoChanges
	if steps := Plan(s.v, s.o); len(steps) != 1 || steps[0].Out != 4 || steps[0].In != 5 {
		t.Errorf("steps are %+v", steps)
	}
}
