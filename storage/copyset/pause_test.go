package copyset

import (
	"testing"

	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func TestIdleCopysetPausesAndGoesOn(t *testing.T) {
	for _, tc := range []struct {
		name string
		do   func(g *rig, leader *member)
	}{
		{"nothing but a write", func(*rig, *member) {}},
		{"a follower restarts", func(g *rig, _ *member) { g.restart(g.follower().id) }},
		{"the leader restarts", func(g *rig, leader *member) { g.restart(leader.id) }},
		{"the leadership moves", func(g *rig, _ *member) { g.makeLeader(g.follower()) }},
		{"raft snapshots", func(g *rig, _ *member) { g.snapshotAll() }},
		{"the replica closes while its links stay", func(g *rig, leader *member) {
			g.must(leader.replica.Load().Close())
			g.until("no pause is left", func() bool { return leader.links.Stats().Paused == 0 })
			g.restart(leader.id)
		}},
	} {
		t.Run(tc.name, virtual.Test(func(t *testing.T) {
			g := newRig(t, 3, nil)
			c := g.client(1)
			c.write(1, 0, pattern(1, 4096))
			tc.do(g, g.awaitPause())
			c.want(1, 0, pattern(1, 4096))
			g.awaitPause()
			c.write(1, 0, pattern(2, 4096))
			g.awaitAllApplied()
			g.wantSameChunks()
		}))
	}
}

// awaitPause returns the leader when it replicates to neither follower.
func (g *rig) awaitPause() (leader *member) {
	g.t.Helper()
	g.until("the copyset pauses", func() bool {
		leader = g.leader()
		return leader.links.Stats().Paused == 2
	})
	return leader
}
