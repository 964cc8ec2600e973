package chunkserver

import (
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// Each server passed its leaderships to one that was no better, again and again, long after the stall.
func TestStallOfAllDisksMovesNoLeadership(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, func(_ int, o *Options) { o.HealthyFor = time.Second })
		c.makeLeader(1)
		before := c.servers[0].replicas.get(1).Status().Term
		thawed := make(chan struct{})
		thaw := sync.OnceFunc(func() { close(thawed) })
		defer thaw()
		for _, disk := range c.disks {
			disk.OnCall(func(call crashfs.Call) error {
				if call.Op == crashfs.OpSyncData {
					<-thawed
				}
				return nil
			})
		}
		for _, s := range c.servers {
			eventually(t, "the stall to be noticed", func() bool { return strings.Contains(s.Trouble(), "hangs") })
		}
		thaw()
		for _, s := range c.servers {
			eventually(t, "the trouble to end", func() bool { return !s.watch.unhealthy.Load() })
		}
		if st := c.servers[0].replicas.get(1).Status(); st.Term != before {
			t.Errorf("%v leads in term %d, want the first server in term %d", st.Leader, st.Term, before)
		}
	})
}

// The watchdog waited for the raft snapshot, and so no leadership of the server moved.
func TestDiskThatHangsInARaftSnapshotLosesItsLeaderships(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, func(_ int, o *Options) { o.StallLimit = 200 * time.Millisecond })
		c.dial().write(1, 1, 0, 1)
		c.makeLeader(1)
		var hangs atomic.Bool
		var snapshot sync.WaitGroup
		over := make(chan struct{})
		defer snapshot.Wait()
		defer close(over)
		c.disks[0].OnCall(func(call crashfs.Call) error {
			if call.Op == crashfs.OpSyncData && (hangs.Load() || strings.HasPrefix(path.Base(call.Path), "snapshot-")) {
				hangs.Store(true)
				<-over
			}
			return nil
		})
		snapshot.Go(func() { _ = c.servers[0].replicas.get(1).Snapshot() })
		eventually(t, "the disk to hang", hangs.Load)
		c.leads("another leader", func(l backend.ServerID) bool { return l > 1 })
	})
}

func TestShortStallOfOneDiskMovesAnIdleLeadership(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, func(_ int, o *Options) { o.HealthyFor = time.Minute })
		c.makeLeader(1)
		over := make(chan struct{})
		thaw := sync.OnceFunc(func() { close(over) })
		defer thaw()
		c.disks[0].OnCall(func(call crashfs.Call) error {
			if call.Op == crashfs.OpSyncData && path.Base(call.Path) == probeName {
				<-over
			}
			return nil
		})
		eventually(t, "the stall to be noticed", c.servers[0].watch.unhealthy.Load)
		thaw()
		c.leads("another leader", func(l backend.ServerID) bool { return l > 1 })
	})
}
