package chunkserver

import (
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/internal/virtual"
	"github.com/opencurve/curve-nbd/backend/testkit/crashfs"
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
			await(t, "the stall to be noticed", func() bool { return strings.Contains(s.Trouble(), "hangs") })
		}
		thaw()
		for _, s := range c.servers {
			await(t, "the trouble to end", func() bool { return !s.watch.unhealthy.Load() })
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
		await(t, "the disk to hang", hangs.Load)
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
		await(t, "the stall to be noticed", c.servers[0].watch.unhealthy.Load)
		thaw()
		c.leads("another leader", func(l backend.ServerID) bool { return l > 1 })
	})
}

func TestLeadershipsLeaveAHungDiskOnlyForABetterOne(t *testing.T) {
	well, hung := condition{known: true, sync: time.Millisecond}, condition{known: true, sync: time.Second}
	mended := condition{known: true, sync: time.Millisecond, unwell: true}
	for _, c := range []struct {
		name          string
		stall         time.Duration
		second, third condition
		stays         bool
	}{
		{"one is well", time.Second, hung, well, false},
		{"all hang", time.Second, hung, hung, true},
		{"one hangs, one is away", time.Second, hung, condition{}, true},
		{"nobody answers", time.Second, condition{}, condition{}, false},
		{"the others are only slow", time.Minute, hung, hung, false},
		{"the others work again", time.Second, mended, mended, false},
		{"all work again", 0, mended, mended, true},
		{"it works again, one never hung", 0, mended, well, false},
	} {
		known := map[backend.ServerID]condition{2: c.second, 3: c.third}
		if got := noBetterOff([]backend.ServerID{1, 2, 3}, known, c.stall); got != c.stays {
			t.Errorf("%s: stays is %v", c.name, got)
		}
	}
}

func TestTimeThatTheProcessSleptIsNoStall(t *testing.T) {
	begin := time.Now()
	var awake uptime
	at := func(d time.Duration) { awake.tick(begin.Add(d)) }
	for d := time.Duration(0); d <= 3*time.Second; d += watchEvery {
		at(d)
	}
	if got := awake.during(2 * time.Second); got != 2*time.Second {
		t.Errorf("awake all the time: a stall of 2 s counts for %v", got)
	}
	at(8 * time.Second) // stopped for 5 s
	if got := awake.during(5 * time.Second); got != 0 {
		t.Errorf("just woken: a stall of 5 s counts for %v", got)
	}
	at(8*time.Second + watchEvery)
	if got := awake.during(5*time.Second + watchEvery); got != watchEvery {
		t.Errorf("woken %v ago: it counts for %v", watchEvery, got)
	}
}
