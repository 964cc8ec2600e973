package copyset

import (
	"fmt"
	"os"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// After an interrupted installation, the log alone may bring a replica up to date, so that nothing compares its files.
// A power cut can also bring back the marker of a finished installation, which is removed without an fsync.
func TestLostFileIsRepairedDespiteTheMarkerOfAnInstallation(t *testing.T) {
	for name, offset := range map[string]int64{"finished": -1, "interrupted": 1} {
		t.Run(name, virtual.Test(func(t *testing.T) {
			g := newRig(t, 3, nil)
			c, m := g.client(1), g.follower()
			want := c.threeVersions()
			g.snapshotAll()
			snaps := m.replica.Load().storage.snaps
			g.stop(m.id)

			number, _ := snapshotNumber(snaps.newest().ID)
			marker := fmt.Sprintf("%s/%s%016x", snaps.dir, installingPrefix, int64(number)+offset)
			g.must(os.Link(snaps.dir+"/"+snaps.newest().ID, marker))
			g.must(os.Remove(layerFile(m, 2)))
			g.start(m, nil)
			g.makeLeader(m)
			c.wantVersions(want)
		}))
	}
}

func TestInterruptedInstallationTellsDeletedFilesFromLostOnes(t *testing.T) {
	const deleted, kept, added = 1, 2, 3
	for name, lose := range map[string]bool{"no file is lost": false, "a file is lost": true} {
		t.Run(name, virtual.Test(func(t *testing.T) {
			throttle := &failingThrottle{}
			g := buildRig(t, 3, &rig{replicated: true, tune: func(o *Options) { o.TrailingLogs, o.Throttle = 1, throttle }})
			c, m := g.client(1), g.follower()
			want := pattern(1, 32<<10)
			c.write(deleted, 0, want)
			c.write(kept, 0, want)
			g.snapshotAll()
			copy(want[512:], pattern(2, 512)) // to replay these writes, the replica needs the rest of their blocks
			c.write(deleted, 512, want[512:1024])
			c.write(kept, 512, want[512:1024])
			g.awaitAllApplied()
			deletedFile, keptFile := chunkFile(t, m, deleted), chunkFile(t, m, kept)
			g.stop(m.id)

			g.must(c.do(c.change(backend.OpTrim, deleted, 0, nil, testChunkSize)))
			for range 3 {
				c.write(added, 0, want)
			}
			g.leaveBehind()
			g.start(m, nil)
			g.until("the installation has deleted a file", func() bool { _, err := os.Stat(deletedFile); return err != nil })
			g.stop(m.id)
			if lose {
				g.must(os.Remove(keptFile))
			}

			throttle.left.Store(1 << 30)
			r := g.restart(m.id)
			g.until("the follower has caught up", func() bool { return r.Status().State == backend.ReplicaOK })
			g.makeLeader(m)
			c.want(kept, 0, want)
			c.want(deleted, 0, make([]byte, len(want)))
			if n := m.store.Stats().ChecksumErrors; (n > 0) != lose {
				t.Errorf("the replica reports damage %d times", n)
			}
		}))
	}
}
