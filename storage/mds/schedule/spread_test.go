package schedule

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

func TestDataSpreadsInWhateverOrderServersJoin(t *testing.T) {
	for seed := range tier.Size[uint64](20, 300) {
		random, o := rand.New(rand.NewPCG(seed, 0)), Policy{Improvements: 2, Scatter: 12}
		v := View{Now: time.Unix(1e9, 0)}
		for round := range 200 {
			for len(v.Servers) < 3 || len(v.Servers) < 9 && round > 0 && random.IntN(2) == 0 {
				v.Servers = append(v.Servers, Server{ID: backend.ServerID(len(v.Servers) + 1), Zone: fmt.Sprint(len(v.Servers)), Capacity: 1 << 34})
			}
			for i := range v.Servers {
				v.Servers[i].State = Ready
			}
			for _, peers := range Grow(v, o, 2*len(v.Servers)-len(v.Copysets), 3) {
				v.Copysets = append(v.Copysets, Copyset{ID: backend.CopysetID(len(v.Copysets) + 1), Peers: peers, Leader: peers[0], Bytes: int64(max(0, 1-round)) << 24})
			}
			for i := range v.Servers {
				if round < 100 && random.IntN(4) == 0 {
					v.Servers[i].State = Unhealthy
				}
			}
			for _, step := range Plan(v, o) {
				if c := &v.Copysets[step.Copyset-1]; step.In != 0 {
					c.Peers[slices.Index(c.Peers, step.Out)], c.Leader, v.Spread = step.In, step.In, v.Now
				}
			}
		}
		held := make([]int64, 9)
		for _, c := range v.Copysets {
			for _, id := range c.Peers {
				held[id-1] += c.Bytes >> 24
			}
		}
		if slices.Max(held) != 2 {
			t.Errorf("seed %d: the servers hold %v replicas with data", seed, held)
		}
	}
}
