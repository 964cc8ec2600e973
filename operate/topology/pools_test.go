package topology

import (
	"slices"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

func TestDisksOfTwoKindsWarnOnlyWithinAPool(t *testing.T) {
	f := healthyFacts()
	warnings := func() string { return strings.Join(f.status().Warnings, "\n") }
	f.servers[0].Medium, f.servers[2].Medium = backend.SSD, backend.HDD
	if !strings.Contains(warnings(), "the cluster has SSDs (cs1) and rotating disks (cs3)") {
		t.Errorf("without pools: %q", warnings())
	}
	bulk := backend.Pool{Name: "bulk"}
	f.notes.Pools, f.servers[2].Pool = []backend.PoolInfo{{Pool: backend.Pool{Name: "default"}}, {Pool: bulk}}, bulk
	if strings.Contains(warnings(), "rotating") {
		t.Errorf("with a pool for each kind: %q", warnings())
	}
	f.servers[1].Pool, f.servers[1].Medium = bulk, backend.SSD
	if !strings.Contains(warnings(), "pool bulk has SSDs (cs2) and rotating disks (cs3)") {
		t.Errorf("with both kinds in a pool: %q", warnings())
	}
}

func TestUsableSpaceOfAPoolFollowsItsFailureDomain(t *testing.T) {
	for domain, want := range map[backend.FailureDomain]int64{backend.DomainMachine: 1200, backend.DomainZone: 900} {
		f, pool := factsOnMachines("abcd"), backend.Pool{Name: "bulk", Replicas: 3, Domain: domain}
		f.notes.Pools, f.copysets[0].Pool = []backend.PoolInfo{{Pool: pool}}, pool.Name
		for i, zone := range []string{"x", "y", "z", "z"} {
			f.servers[i].Pool, f.servers[i].Zone, f.servers[i].FreeBytes = pool, zone, 900
		}
		if got := f.status().Pools[0].UsableBytes; got != want {
			t.Errorf("by %s, %d bytes are usable, want %d", domain, got, want)
		}
	}
}

func TestTroubleOfAnOnlyReplicaPromisesNoOthers(t *testing.T) {
	s := Status{Chunkservers: []Chunkserver{{}}, Copysets: []Copyset{{Peers: []string{"cs1"}}}}
	s.Chunkservers[0].ID = "cs1"
	if means, held := s.effectOnData(s.Chunkservers[0]); held != 1 || !strings.Contains(means, "the only replica") {
		t.Errorf("for %d copysets: %s", held, means)
	}
}

func TestPoolThatHasLostOneOfItsZonesIsDegraded(t *testing.T) {
	for domain, want := range map[backend.FailureDomain]bool{backend.DomainMachine: false, backend.DomainZone: true} {
		f, pool := factsOnMachines("abc"), backend.Pool{Name: "bulk", Replicas: 3, Domain: domain}
		f.notes.Pools, f.copysets[0].Pool = []backend.PoolInfo{{Pool: pool}}, pool.Name
		for i, zone := range []string{"x", "y", "y"} {
			f.servers[i].Pool, f.servers[i].Zone = pool, zone
		}
		if found := f.status().Problems; slices.ContainsFunc(found, func(p Problem) bool { return strings.Contains(p.Do, "pool bulk in another zone") }) != want {
			t.Errorf("by %s: %+v", domain, found)
		}
	}
}
