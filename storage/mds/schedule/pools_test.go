package schedule

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/each"
)

// withPool adds the servers and copysets of another cluster as a pool.
func withPool(v View, name string, other View) View {
	before := backend.ServerID(len(v.Servers))
	shifted := func(id backend.ServerID) backend.ServerID { return id + min(id, 1)*before }
	for _, s := range other.Servers {
		s.ID, s.Pool = shifted(s.ID), name
		v.Servers = append(v.Servers, s)
	}
	for _, c := range other.Copysets {
		c.ID, c.Pool = backend.CopysetID(len(v.Copysets)+1), name
		c.Peers, c.Copying, c.Leader = each.Map(c.Peers, shifted), each.Map(c.Copying, shifted), shifted(c.Leader)
		v.Copysets = append(v.Copysets, c)
	}
	return v
}

// drawPools is a cluster of one to three pools, each in any condition.
func drawPools(t *rapid.T) View {
	v := drawCluster(t)
	for _, name := range []string{"bulk", "fast"}[:rapid.IntRange(0, 2).Draw(t, "pools")] {
		v = withPool(v, name, drawCluster(t))
	}
	return v
}

func filledCluster(t *testing.T, servers int, part float64) *simulation {
	s := newSimulation(t, 1)
	s.add(servers, servers, func(int) int64 { return tb })
	s.fill(4*servers, part)
	return s
}

func TestFullPoolGrowsOnlyIntoItsOwnDisks(t *testing.T) {
	s, full := filledCluster(t, 6, 0.01), filledCluster(t, 3, 0.92)
	full.add(3, 3, func(int) int64 { return tb })
	s.v = withPool(s.v, "bulk", full.v)
	s.settle(10*time.Minute, 100*time.Hour)
	for _, one := range s.v.Servers {
		if inBulk := one.Filled > 0.3 && one.Filled < 0.6; inBulk != (one.Pool == "bulk") {
			t.Errorf("%v of pool %q is %.2f full", one.ID, one.Pool, one.Filled)
		}
	}
}

func TestOutageIsJudgedInEachPoolAndOverAll(t *testing.T) {
	for _, c := range []struct {
		name  string
		gone  []backend.ServerID
		waits bool
	}{
		{"half of the small pool", []backend.ServerID{13, 14}, true},
		{"a third of all, with one disk of the small pool", []backend.ServerID{1, 2, 3, 4, 5, 13}, true},
		{"one disk of each", []backend.ServerID{1, 13}, false},
	} {
		v := withPool(filledCluster(t, 12, 0.1).v, "fast", filledCluster(t, 4, 0.1).v)
		for _, id := range c.gone {
			v.Servers[id-1].State, v.Servers[id-1].SilentSince = Gone, v.Now
		}
		if waiting := Waiting(v, usual); c.waits && !slices.Equal(waiting, c.gone) || !c.waits && len(waiting) > 0 {
			t.Errorf("%s: %v wait", c.name, waiting)
		}
	}
}
