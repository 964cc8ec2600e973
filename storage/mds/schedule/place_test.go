package schedule

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

// TestPlacementIsBalanced places on clusters of equal zones and measures.
func TestPlacementIsBalanced(t *testing.T) {
	for _, c := range []struct{ zones, each, replicas, copysets, scatter int }{
		{3, 1, 3, 6, 12}, {3, 1, 3, 1, 12}, {1, 3, 3, 6, 12}, {3, 3, 3, 18, 12}, {4, 2, 3, 30, 12},
		{5, 4, 3, 200, 12}, {3, 10, 3, 300, 12}, {3, 10, 3, 300, 4}, {1, 20, 3, 100, 6}, {2, 3, 3, 24, 12}, {7, 3, 5, 84, 12},
	} {
		t.Run(fmt.Sprintf("%d_zones_of_%d_%d_replicas_%d_copysets_scatter_%d", c.zones, c.each, c.replicas, c.copysets, c.scatter), func(t *testing.T) {
			var v View
			for z := range c.zones {
				for range c.each {
					v.Servers = append(v.Servers, Server{ID: backend.ServerID(len(v.Servers) + 1), Zone: fmt.Sprint("z", z)})
				}
			}
			o := Policy{Scatter: c.scatter}
			placed := Place(v, o, c.copysets, c.replicas)
			if again := Place(v, o, c.copysets, c.replicas); !reflect.DeepEqual(placed, again) {
				t.Error("the same cluster was placed in two ways")
			}
			load := map[backend.ServerID]int{}
			partners := map[backend.ServerID]map[backend.ServerID]bool{}
			for _, peers := range placed {
				zones := map[string]int{}
				for _, id := range peers {
					load[id]++
					zones[v.Servers[id-1].Zone]++
					for _, other := range peers {
						if partners[id] == nil {
							partners[id] = map[backend.ServerID]bool{}
						}
						if other != id {
							partners[id][other] = true
						}
					}
				}
				if len(peers) != c.replicas || len(zones) != min(c.zones, c.replicas) {
					t.Fatalf("peers %v in %d zones", peers, len(zones))
				}
			}
			low, high := c.copysets, 0
			for _, s := range v.Servers {
				low, high = min(low, load[s.ID]), max(high, load[s.ID])
			}
			// One apart, or, where the bound on partners leaves no choice, a fifth.
			if slack := max(1, c.copysets*c.replicas/len(v.Servers)/5); high-low > slack {
				t.Errorf("servers hold from %d to %d replicas, want at most %d apart", low, high, slack)
			}
			widest := 0
			for _, with := range partners {
				widest = max(widest, len(with))
			}
			if limit := max(c.scatter+max(1, c.scatter/4), c.replicas-1); widest > limit {
				t.Errorf("a server shares copysets with %d others, want at most %d", widest, limit)
			}
		})
	}
}

func TestPlacementWeighsWhatIsThere(t *testing.T) {
	v := View{
		Servers: []Server{{ID: 1, Zone: "a"}, {ID: 2, Zone: "b"}, {ID: 3, Zone: "c"}, {ID: 4, Zone: "a"}},
		Copysets: []Copyset{
			{ID: 1, Peers: []backend.ServerID{1, 2, 3}}, {ID: 2, Peers: []backend.ServerID{1, 3, 2}},
		},
	}
	for _, peers := range Place(v, usual, 2, 3) {
		if !slices.Contains(peers, 4) || slices.Contains(peers, 1) {
			t.Errorf("new copyset on %v, want server 4 in zone a, which has nothing yet", peers)
		}
	}
}

func TestALargeDiskGetsMoreReplicas(t *testing.T) {
	var v View
	for i := range 9 {
		v.Servers = append(v.Servers, Server{ID: backend.ServerID(i + 1), Zone: fmt.Sprint(i % 3), Capacity: 8 * tb * int64(1+i/3%2)})
	}
	load := map[backend.ServerID]int{}
	for _, peers := range Place(v, usual, 48, 3) {
		for _, id := range peers {
			load[id]++
		}
	}
	for _, s := range v.Servers {
		if want := 12 * int(s.Capacity/(8*tb)); load[s.ID] < want-1 || load[s.ID] > want+1 {
			t.Errorf("the server with %d TB has %d replicas, want %d", s.Capacity/tb, load[s.ID], want)
		}
	}
}

func TestNothingIsPlacedWhereServersAreMissing(t *testing.T) {
	v := View{Servers: []Server{{ID: 1}, {ID: 2, Filled: 0.9}, {ID: 3, State: Unhealthy}, {ID: 4}}}
	if placed := Place(v, usual, 1, 3); placed != nil {
		t.Errorf("%v, and only two servers can take anything", placed)
	}
}
