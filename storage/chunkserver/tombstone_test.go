package chunkserver

import (
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// The second server misses that it and then the third were replaced, so it still takes the third for a voter.
// The third gets a new, empty replica while the real members are down.
func TestNewReplicaFormsNoQuorumWithAMemberThatMissedTheRemovalOfTheOldOne(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 5, 1, nil)
		instruct := func(peers ...backend.ServerID) {
			c.mds.edit(func(m *fakeMDS) { m.instructions[1] = backend.Instruction{Copyset: 1, Peers: peers} })
		}
		moveTo := func(peers ...backend.ServerID) {
			instruct(peers...)
			c.mds.await(t, "the new members", func(m *fakeMDS) bool {
				return slices.Equal(slices.Sorted(slices.Values(c.replicaOf(m, m.leaderOf(1), 1).Voters)), peers)
			})
		}
		r := c.dial()
		moveTo(1, 2, 3)
		r.write(1, 100, 0, 1)
		time.Sleep(time.Second) // all three have the configuration and the write
		c.kill(1)
		moveTo(1, 3, 4)
		r.write(1, 100, 0, 2)
		moveTo(1, 4, 5)
		c.mds.edit(func(m *fakeMDS) { m.wipe[1] = 3 })
		c.mds.await(t, "the third to forget its replica", func(m *fakeMDS) bool { return len(m.reports[3].Replicas) == 0 })
		for _, i := range []int{0, 2, 3, 4} {
			c.kill(i)
		}
		c.mds.edit(func(m *fakeMDS) { delete(m.wipe, 1) })
		instruct(1, 3, 4)
		c.disks[2] = c.disks[2].Crash(1)
		c.start(2)
		c.start(1)
		time.Sleep(30 * time.Second)
		if st := c.servers[1].replicas.get(1).Status(); st.Leader != 0 {
			t.Fatalf("%v leads without the last write", st.Leader)
		}

		for _, i := range []int{0, 3, 4} {
			c.start(i)
		}
		moveTo(1, 3, 4)
		c.kill(0) // the new replica is needed for a quorum now
		r.wantBlock(1, 100, 0, 2)
		r.write(1, 100, 0, 3)
	})
}

func FuzzTombstoneName(f *testing.F) {
	for _, name := range []string{"removed-3-77", "removed-3", "removed--1-2", "removed-03-7", "removed-1-99999999999999999999", "removing"} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		older := backend.LogPosition{Term: 2, Index: 100}
		if p := newestTombstone([]string{name, tombstoneName(older)}); p != older && (p.Before(older) || tombstoneName(p) != name) {
			t.Errorf("%q counts as %+v", name, p)
		}
	})
}
