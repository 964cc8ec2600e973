package topology

import (
	"fmt"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

// factsOnMachines has one server for each letter, which names its machine. The first three have the copyset.
func factsOnMachines(machines string) *facts {
	f := healthyFacts()
	f.chunkservers, f.servers = nil, nil
	f.mds = At([]string{"a:6700", "b:6700", "c:6700"})
	for i, host := range machines {
		f.servers = append(f.servers, backend.ServerInfo{
			ID: backend.ServerID(i + 1), Address: fmt.Sprintf("%c:%d", host, i+1), Zone: "rack", State: backend.ServerOnline,
		})
	}
	return f
}

func TestStatusSaysWhenReplicasShareAMachine(t *testing.T) {
	for _, c := range []struct {
		machines          string
		change            func(*facts)
		problem, do, warn string
	}{
		{machines: "abc"},
		{machines: "abc", change: func(f *facts) { f.mds = f.mds[:1] }, warn: "only one MDS"},
		{machines: "aaa", warn: "all chunkservers run on one machine"},
		{machines: "aab", problem: "copyset 7 has 2 of 3 replicas on machine a", do: "start a chunkserver on another machine"},
		{machines: "aabc", problem: "copyset 7 has 2 of 3 replicas on machine a", do: "replicas move to other machines"},
		{machines: "abc", change: func(f *facts) { f.servers[1].Machine, f.servers[2].Machine = "n", "n" }, problem: "on machine n"},
		{machines: "abcc", change: func(f *facts) { f.servers[3].Zone = "c" }, warn: "machine c are in the zones rack, c"},
		{machines: "abcab", change: func(f *facts) {
			c := &f.copysets[0]
			c.Peers, c.Replicas[4], c.Replicas[5] = append(c.Peers, 4, 5), c.Replicas[1], c.Replicas[1]
		}, warn: "several replicas on one machine"},
	} {
		f := factsOnMachines(c.machines)
		if c.change != nil {
			c.change(f)
		}
		s := f.status()
		if c.problem == "" && s.State != "healthy" ||
			c.problem != "" && (len(s.Problems) != 1 || !strings.Contains(s.Problems[0].What, c.problem) || !strings.Contains(s.Problems[0].Do, c.do)) {
			t.Errorf("%s: %s, %#v", c.machines, s.State, s.Problems)
		}
		if c.warn == "" && len(s.Warnings) > 0 || c.warn != "" && (len(s.Warnings) != 1 || !strings.Contains(s.Warnings[0], c.warn)) {
			t.Errorf("%s: warnings %q, want %q", c.machines, s.Warnings, c.warn)
		}
	}
}

func TestRetirementSaysThatItCostsAMachine(t *testing.T) {
	for machines, want := range map[string]bool{"abcb": true, "abca": false, "abcd": false, "aaaa": false} {
		f := factsOnMachines(machines)
		if got := RetirementWaits(1, f.servers, f.copysets); strings.Contains(got, "another machine") != want {
			t.Errorf("%s: %q", machines, got)
		}
	}
}
