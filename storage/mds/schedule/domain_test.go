package schedule

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/opencurve/curve-nbd/backend"
)

// onMachines returns a simulation with one server for each letter, which names its machine.
func onMachines(t rapid.TB, machines string, zones int) *simulation {
	s := newSimulation(t, 1)
	s.add(len(machines), zones, func(int) int64 { return tb })
	s.name(machines)
	return s
}

func (s *simulation) name(machines string) {
	for i := range s.v.Servers {
		s.v.Servers[i].Machine = machines[i : i+1]
	}
}

func machinesOf(v View, peers []backend.ServerID) int {
	found := map[string]bool{}
	for _, id := range peers {
		found[v.Servers[id-1].Machine] = true
	}
	return len(found)
}

// fewestMachines is on how many machines the worst copyset is.
func (s *simulation) fewestMachines() int {
	fewest := len(s.v.Servers)
	for _, c := range s.v.Copysets {
		fewest = min(fewest, machinesOf(s.v, c.Peers))
	}
	return fewest
}

func TestReplicasArePlacedAndKeptOnDifferentMachines(t *testing.T) {
	for _, machines := range []string{"aabbcc", "aaaabc", "abcabcdd", "aabb"} {
		for _, zones := range []int{1, 2, len(machines)} { // also zones that cut through machines
			s := onMachines(t, machines, zones)
			s.fill(12, 0.1)
			want := min(3, int(slices.Max([]byte(machines))-'a')+1)
			placed := s.fewestMachines()
			s.settle(time.Hour, 1000*time.Hour)
			if placed != want || s.fewestMachines() != want {
				t.Errorf("%s in %d zones: placed on %d machines, balanced to %d, want %d", machines, zones, placed, s.fewestMachines(), want)
			}
		}
	}
}

func TestReplicasThatShareAMachineMoveApart(t *testing.T) {
	s := onMachines(t, "abcdef", 1)
	s.v.Copysets = []Copyset{{ID: 1, Peers: []backend.ServerID{1, 2, 3}, Leader: 1}}
	s.name("aabbcc")
	e, err := Explain(s.v, s.o, 1)
	if err != nil || !strings.Contains(e.Plan, "share a machine") || e.Servers[3].Text != "another replica is on its machine b" {
		t.Errorf("%+v, %v", e, err)
	}
	for machines, want := range map[string]int{"aabbcc": 3, "aaaaab": 2} {
		s := onMachines(t, "abcdef", 1)
		s.fill(24, 0.1)
		s.name(machines)
		before := s.fewestMachines()
		s.settle(time.Hour, 1000*time.Hour)
		if before >= want || s.fewestMachines() != want {
			t.Errorf("%s: from %d machines to %d, want %d", machines, before, s.fewestMachines(), want)
		}
	}
}

// The other disk of the machine is the only right place, and it is busy for most of the time.
func TestAReplacementWaitsForTheRightMachine(t *testing.T) {
	for _, state := range []State{Gone, Retiring} {
		s := onMachines(t, "aabbcc", 1)
		s.fill(24, 0.1)
		s.server(1).State = state
		for i, c := range s.v.Copysets {
			if c.Leader == 1 { // the simulation has no elections
				s.v.Copysets[i].Leader = slices.Max(c.Peers)
			}
		}
		for range 30 {
			s.run(time.Hour)
			if s.fewestMachines() != 3 {
				t.Fatalf("state %d: a copyset is on %d machines", state, s.fewestMachines())
			}
		}
		if slices.ContainsFunc(s.v.Copysets, func(c Copyset) bool { return slices.Contains(c.Peers, 1) }) {
			t.Errorf("state %d: the server still has replicas", state)
		}
	}
}

func TestALostMachineIsReplacedByTheOthers(t *testing.T) {
	s := onMachines(t, "abbcc", 1)
	s.v.Copysets = []Copyset{{ID: 1, Peers: []backend.ServerID{1, 2, 4}, Leader: 2}}
	s.server(1).State = Gone
	if steps := Plan(s.v, s.o); len(steps) != 1 || steps[0].Out != 1 {
		t.Errorf("steps are %+v", steps)
	}
}

func TestNoImprovementCostsAMachine(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v := drawCluster(t)
		for i := range v.Servers {
			v.Servers[i].Machine = fmt.Sprint(rapid.IntRange(0, 3).Draw(t, "machine"))
		}
		for _, s := range Plan(v, usual) {
			if s.Leader != 0 || v.Servers[s.Out-1].State == Gone || v.Servers[s.Out-1].State == Retiring {
				continue
			}
			before := v.Copysets[s.Copyset-1].Peers
			after := slices.Clone(before)
			after[slices.Index(after, s.Out)] = s.In
			if machinesOf(v, after) < machinesOf(v, before) {
				t.Fatalf("%+v: from %v to %v", s, before, after)
			}
		}
	})
}
