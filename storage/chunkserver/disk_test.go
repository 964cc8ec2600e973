package chunkserver

import (
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/poll"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// troubleOf is what server id last reported.
func troubleOf(m *fakeMDS, id backend.ServerID) string { return m.reports[id].Trouble }

// awaitProblem waits until a server reports a kind of problem to the MDS, and returns the problems of that report.
func awaitProblem(t *testing.T, mds *fakeMDS, id backend.ServerID, kind problem.Kind) (all []problem.Problem) {
	t.Helper()
	mds.await(t, "a report of "+string(kind), func(m *fakeMDS) bool {
		all = m.reports[id].Problems.All()
		return m.reports[id].Problems.Has(kind)
	})
	return all
}

func TestHangingDiskLosesItsLeaderships(t *testing.T) {
	for _, what := range []struct{ name, file string }{{"probe", "/data/" + probeName}, {"log", "/data/" + logName + "/"}} {
		t.Run(what.name, virtual.Test(func(t *testing.T) {
			c := startCluster(t, 3, 3, func(_ int, o *Options) {
				o.StallLimit, o.HealthyFor = 200*time.Millisecond, 300*time.Millisecond
			})
			r := c.dial()
			for id := backend.CopysetID(1); id <= 3; id++ {
				r.write(id, backend.ChunkID(id), 0, 1)
			}
			var leader backend.ServerID
			c.mds.await(t, "a leader", func(m *fakeMDS) bool { leader = m.leaderOf(1); return leader != 0 })
			hung := make(chan struct{})
			unhang := sync.OnceFunc(func() { close(hung) })
			t.Cleanup(unhang)
			c.disks[leader-1].OnCall(func(call crashfs.Call) error {
				if call.Op == crashfs.OpSyncData && strings.HasPrefix(call.Path, what.file) {
					<-hung
				}
				return nil
			})
			stop := make(chan struct{})
			var writes atomic.Int64
			written := make(chan struct{})
			go func() { // keeps the log busy, and shows that the volume goes on
				defer close(written)
				for {
					select {
					case <-stop:
						return
					default:
						r.write(1, 1, 0, 2)
						writes.Add(1)
					}
				}
			}()
			// A raft that hangs with its log may go on saying that it leads, in a term
			// that is over.
			c.mds.await(t, "the trouble to be reported and other leaders", func(m *fakeMDS) bool {
				for id := backend.CopysetID(1); id <= 3; id++ {
					if now := m.leaderOf(id); now == leader || now == 0 {
						return false
					}
				}
				return strings.Contains(troubleOf(m, leader), "hangs")
			})
			testkit.ExpectProblem(t, awaitProblem(t, c.mds, leader, problem.DiskHung), problem.DiskHung, "")
			before := writes.Load()
			c.mds.await(t, "writes to go on without it", func(*fakeMDS) bool { return writes.Load() > before })
			unhang()
			c.disks[leader-1].OnCall(nil)
			c.mds.await(t, "the trouble to be over", func(m *fakeMDS) bool { return troubleOf(m, leader) == "" })
			close(stop)
			<-written
			for id := backend.CopysetID(2); id <= 3; id++ {
				r.wantBlock(id, backend.ChunkID(id), 0, 1)
			}
			r.wantBlock(1, 1, 0, 2)
		}))
	}
}

func TestFullDiskRefusesChangesAndRecoversByItself(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		var free [3]atomic.Int64
		for i := range free {
			free[i].Store(10 << 30)
		}
		c := startCluster(t, 3, 1, func(i int, o *Options) {
			o.Reserve = 4 << 30
			o.Space = func() (int64, int64, error) { return free[i].Load(), 100 << 30, nil }
		})
		r := c.dial()
		r.write(1, 100, 0, 1)
		for i := range free {
			free[i].Store(4<<30 - 1)
		}
		c.mds.await(t, "the full disks to be reported", func(m *fakeMDS) bool {
			for id := backend.ServerID(1); id <= 3; id++ { // one that is not full would lead, and take changes
				if !strings.Contains(troubleOf(m, id), "disk full") || m.reports[id].FreeBytes != 4<<30-1 {
					return false
				}
			}
			return true
		})
		testkit.ExpectProblem(t, awaitProblem(t, c.mds, 1, problem.DiskFull), problem.DiskFull, "")
		leader := func() (id backend.ServerID) {
			c.mds.await(t, "a leader", func(m *fakeMDS) bool { id = m.leaderOf(1); return id != 0 })
			return id
		}
		op := r.op(backend.OpWrite, 1, 100, 4096, 4096)
		attempt := func() error {
			op.Server, op.Session, op.Seq, op.Low = leader(), 9, 1, 1
			return start(r.Chunks, op).wait(t)
		}
		eventually(t, "changes to be refused", func() bool { return errors.Is(attempt(), backend.ErrNoSpace) })
		r.wantBlock(1, 100, 0, 1) // reads go on
		for i := range free {
			free[i].Store(4<<30 + 1) // not enough more to come and go
		}
		c.mds.await(t, "the figures", func(m *fakeMDS) bool {
			return m.reports[1].FreeBytes == 4<<30+1 && m.reports[2].FreeBytes == 4<<30+1 && m.reports[3].FreeBytes == 4<<30+1
		})
		if err := attempt(); !errors.Is(err, backend.ErrNoSpace) {
			t.Errorf("with a byte more than the reserve free: %v", err)
		}
		for i := range free {
			free[i].Store(6 << 30)
		}
		eventually(t, "changes to be taken again", func() bool { return attempt() == nil })
		c.mds.await(t, "the trouble to be over", func(m *fakeMDS) bool {
			return troubleOf(m, 1)+troubleOf(m, 2)+troubleOf(m, 3) == ""
		})
	})
}

var eventually = poll.Wait{Limit: testTimeout, Every: 5 * time.Millisecond}.Until

func TestDamagedLogIsReportedAndTheReplicaMadeAgain(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, nil)
		r := c.dial()
		for i := range int64(64) {
			r.write(1, 100, i*4096, byte(i+1))
		}
		var victim backend.ServerID
		c.mds.edit(func(m *fakeMDS) { victim = m.leaderOf(1)%3 + 1 }) // a follower
		i := int(victim) - 1
		c.mds.await(t, "the follower to have applied", func(m *fakeMDS) bool {
			return len(m.reports[victim].Replicas) == 1 && m.reports[victim].Replicas[0].Applied > 60
		})
		c.kill(i)
		names, err := c.disks[i].ReadDir("/data/" + logName)
		if err != nil {
			t.Fatal(err)
		}
		flipped := 0
		for _, name := range names {
			for off := int64(64 << 10); off < 128<<10; off += 4096 {
				if c.disks[i].Flip("/data/"+logName+"/"+name, off+100, 3) == nil {
					flipped++
				}
			}
		}
		if flipped == 0 {
			t.Fatalf("nothing in %v to damage", names)
		}
		c.start(i)
		c.rebuild(1, victim)
		for i := range int64(64) {
			r.wantBlock(1, 100, i*4096, byte(i+1))
		}
	})
}

func TestFailingDiskIsReportedAndEndsTheServerOnceItHitsTheLog(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		var ended atomic.Bool
		c := startCluster(t, 3, 1, func(i int, o *Options) {
			if i == 0 {
				o.Fatal = func(error) { ended.Store(true) }
			}
		})
		c.makeLeader(2)
		fail := func(files string) {
			c.disks[0].OnCall(func(call crashfs.Call) error {
				if call.Op == crashfs.OpSyncData && strings.HasPrefix(call.Path, files) {
					return syscall.EIO
				}
				return nil
			})
		}
		fail("/data/" + probeName)
		testkit.ExpectProblem(t, awaitProblem(t, c.mds, 1, problem.DiskFailing), problem.DiskFailing, "")
		if ended.Load() {
			t.Error("a failed probe has ended the server")
		}
		fail("/data/" + logName + "/")
		c.dial().write(1, 1, 0, 1)
		eventually(t, "the server to give up", ended.Load)
		testkit.ExpectProblem(t, c.servers[0].trouble.Problems(), problem.ServerFailed, "")
		if err := c.servers[0].Close(); !errors.Is(err, backend.ErrIO) {
			t.Errorf("it ends with %v", err)
		}
		c.servers[0] = nil
	})
}

func TestLeaderWhoseFollowersHangReportsThatWritesAreStuck(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, nil)
		c.makeLeader(1)
		r := c.dial()
		r.write(1, 1, 0, 1)
		over := make(chan struct{})
		thaw := sync.OnceFunc(func() { close(over) })
		defer thaw()
		for _, disk := range c.disks[1:] {
			disk.OnCall(func(call crashfs.Call) error {
				if call.Op == crashfs.OpSyncData {
					<-over
				}
				return nil
			})
		}
		op := r.op(backend.OpWrite, 1, 1, 4096, 4096)
		op.Server, op.Session, op.Seq, op.Low = 1, 9, 1, 1
		write := start(r.Chunks, op)
		testkit.ExpectProblem(t, awaitProblem(t, c.mds, 1, problem.WritesStuck), problem.WritesStuck, "")
		thaw()
		_ = write.wait(t) // the leadership may move first
		c.mds.await(t, "the trouble to be over", func(m *fakeMDS) bool { return !m.reports[1].Problems.Has(problem.WritesStuck) })
	})
}
