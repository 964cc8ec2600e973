package chunkserver

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/tier"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// startFillable starts three servers, of which the first leads. Each one is full while its flag is set.
func startFillable(t *testing.T) (*cluster, *[3]atomic.Bool) {
	full := new([3]atomic.Bool)
	c := startCluster(t, 3, 1, func(i int, o *Options) {
		o.HealthyFor = 100 * time.Millisecond
		o.Space = func() (int64, int64, error) {
			if full[i].Load() {
				return 0, 100 << 30, nil
			}
			return 10 << 30, 100 << 30, nil
		}
	})
	c.makeLeader(1)
	return c, full
}

// The reserve of the followers is all that lets the copyset agree on freeing space.
func TestLeaderWithSpaceRefusesChangesIfNoMajorityHasAny(t *testing.T) {
	for name, third := range map[string]func(*cluster, *atomic.Bool){
		"both followers are full": func(_ *cluster, full *atomic.Bool) { full.Store(true) },
		"one is full, one away":   func(c *cluster, _ *atomic.Bool) { c.kill(2) },
	} {
		t.Run(name, virtual.Test(func(t *testing.T) {
			c, full := startFillable(t)
			r := c.dial()
			r.write(1, 100, 0, 1)
			full[1].Store(true)
			third(c, &full[2])
			eventually(t, "changes to be refused because of the follower", func() bool {
				op := r.op(backend.OpWrite, 1, 100, 4096, 4096)
				op.Server, op.Session, op.Seq, op.Low = 1, 9, 1, 1
				return errors.Is(start(r.Chunks, op).wait(t), backend.ErrNoSpace)
			})
			r.wantBlock(1, 100, 0, 1)
			r.do(r.op(backend.OpTrim, 1, 100, 0, 4096))
			full[1].Store(false)
			r.write(1, 100, 0, 2)
		}))
	}
}

// noSpaceWhile refuses all writes of a server below a path for as long as it has a chunk.
func (c *cluster) noSpaceWhile(i int, chunk backend.ChunkID, path string) {
	eventually(c.t, "the chunk", func() bool { return c.hasChunk(i, chunk) })
	var freed atomic.Bool
	c.disks[i].OnCall(func(call crashfs.Call) error {
		if call.Op == crashfs.OpRemove && strings.HasSuffix(call.Path, fmt.Sprintf("%016x", uint64(chunk))) {
			freed.Store(true)
		}
		if call.Op == crashfs.OpWrite && strings.HasPrefix(call.Path, path) && !freed.Load() {
			return unix.ENOSPC
		}
		return nil
	})
	c.t.Cleanup(func() { freed.Store(true) })
}

func (c *cluster) hasChunk(i int, chunk backend.ChunkID) bool {
	_, has := c.servers[i].store.Age(chunk)
	return has
}

// The entry that frees space is behind one that needs space.
func TestFollowerWithoutAByteFreesWhatTheOthersHaveFreed(t *testing.T) {
	t.Run("for chunks", func(t *testing.T) { testFreeAhead(t, "/data/chunks/", "wait for space", 1) })
	t.Run("for the log", func(t *testing.T) {
		tier.SkipQuick(t)
		testFreeAhead(t, "/data/"+logName+"/", "raft log hangs", 1)
	})
	// It cannot store the new term, so its raft does not learn who leads.
	t.Run("for the log, and the leader changes", func(t *testing.T) {
		tier.SkipQuick(t)
		testFreeAhead(t, "/data/"+logName+"/", "raft log hangs", 2)
	})
}

func testFreeAhead(t *testing.T, path, trouble string, leader backend.ServerID) {
	c, full := startFillable(t)
	r := c.dial()
	r.write(1, 99, 0, 1)
	r.write(1, 100, 0, 2)
	full[2].Store(true)
	c.noSpaceWhile(2, 100, path)
	r.write(1, 101, 0, 3)
	eventually(t, "the follower to wait", func() bool { return strings.Contains(c.servers[2].Trouble(), trouble) })
	c.makeLeader(leader)
	r.do(r.op(backend.OpTrim, 1, 100, 0, 1<<20))
	r.write(1, 102, 0, 4)
	eventually(t, "the follower to go on", func() bool { return c.hasChunk(2, 102) })
	full[2].Store(false)
	eventually(t, "its trouble to end", func() bool { return c.servers[2].steering.mayClaim(3) == nil })
	c.makeLeader(3)
	for chunk, want := range map[backend.ChunkID]byte{99: 1, 100: 0, 101: 3, 102: 4} {
		r.wantBlock(1, chunk, 0, want)
	}
}

func TestReplicaIsRemovedFromADiskWithoutAByte(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c, full := startFillable(t)
		r := c.dial()
		r.write(1, 100, 0, 1)
		full[2].Store(true)
		c.noSpaceWhile(2, 100, "/data/")
		eventually(t, "its log to wait", func() bool {
			r.write(1, 101, 0, 2)
			return strings.Contains(c.servers[2].Trouble(), "raft log hangs")
		})
		c.mds.edit(func(m *fakeMDS) {
			m.instructions[1], m.wipe[1] = backend.Instruction{Copyset: 1, Peers: []backend.ServerID{1, 2}}, 3
		})
		eventually(t, "the removal", func() bool { return !c.servers[2].hosts.has(1) })
		if c.hasChunk(2, 100) || c.hasChunk(2, 101) {
			t.Error("chunks are left")
		}
	})
}

func TestRemovalThatIsRepeatedStillFreesTheChunks(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c, _ := startFillable(t)
		r := c.dial()
		r.write(1, 100, 0, 1)
		s := c.servers[2]
		eventually(t, "the chunk", func() bool { return len(s.replicas.get(1).ChunkIDs()) == 1 })
		s.hosts.awaitTask(1)
		if err := s.manager.remove(t.Context(), 1, backend.LogPosition{Term: 2, Index: 9}, true, time.Unix(1, 0)); !errors.Is(err, backend.ErrBusy) {
			t.Fatalf("too late: %v", err)
		}
		if err := s.manager.remove(t.Context(), 1, backend.LogPosition{Term: 2, Index: 9}, true, time.Time{}); err != nil || c.hasChunk(2, 100) {
			t.Errorf("the chunk is left: %v", err)
		}
	})
}

func TestInterruptedRemovalFreesTheChunksAfterARestart(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c, _ := startFillable(t)
		c.dial().write(1, 100, 0, 1)
		c.mds.edit(func(m *fakeMDS) { delete(m.instructions, 1) })
		s := c.servers[2]
		eventually(t, "the chunk", func() bool { return len(s.replicas.get(1).ChunkIDs()) == 1 })
		s.hosts.awaitTask(1)
		interrupted, cancel := context.WithCancel(t.Context())
		cancel()
		if err := s.manager.remove(interrupted, 1, backend.LogPosition{Term: 2, Index: 9}, true, time.Time{}); err == nil || !c.hasChunk(2, 100) {
			t.Fatalf("the removal was not interrupted: %v", err)
		}
		c.kill(2)
		c.start(2)
		if c.hasChunk(2, 100) {
			t.Error("the chunk is left")
		}
	})
}

func TestRemovalWithoutSpaceIsFinishedAfterARestart(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c, _ := startFillable(t)
		c.dial().write(1, 100, 0, 1)
		c.mds.edit(func(m *fakeMDS) { delete(m.instructions, 1) })
		c.noSpaceWhile(2, 100, c.copysetDir(1)+"/"+hostedName)
		if err := c.servers[2].dir.markRemoving(1, nil); err != nil {
			t.Fatal(err)
		}
		c.kill(2)
		if s := c.start(2); s.hosts.has(1) || s.dir.hasRemovingFile(1) {
			t.Error("the replica is back, or its mark would remove the next one")
		}
	})
}

// A log that waits for space could not even note that its old entries may go.
func TestElectedReplicaThatCannotApplyItsLogMakesWay(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c, full := startFillable(t)
		r := c.dial()
		r.write(1, 100, 0, 1)
		c.noSpaceWhile(2, 100, "/data/chunks/")
		r.write(1, 101, 0, 2)
		stuck := c.servers[2].replicas.get(1)
		eventually(t, "the follower to wait for space", func() bool { return !stuck.(*copyset.Replica).Works() })
		full[2].Store(true)
		_ = c.servers[0].replicas.get(1).TransferLeadership(t.Context(), 3) // it is never announced as the leader
		began := time.Now()
		r.write(1, 101, 0, 3)
		if time.Since(began) > 5*time.Second {
			t.Errorf("a write took %v", time.Since(began))
		}
	})
}

func TestRaftSnapshotDoesNotWaitForAReplicaWithoutSpace(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c, _ := startFillable(t)
		r := c.dial()
		r.write(1, 100, 0, 1)
		c.noSpaceWhile(2, 100, "/data/chunks/")
		r.write(1, 101, 0, 2)
		stuck := c.servers[2].replicas.get(1).(*copyset.Replica)
		eventually(t, "the follower to wait for space", func() bool { return !stuck.Works() })
		for range 2 {
			if err := stuck.Snapshot(); !errors.Is(err, backend.ErrBusy) {
				t.Errorf("raft snapshot: %v, expected ErrBusy", err)
			}
		}
	})
}

func TestFollowerWhoseLogCannotGrowGoesOnWithItsOldSegments(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, func(i int, o *Options) {
			if i == 2 {
				o.LogLimit = 64 << 10 // so a raft snapshot leaves little in the log
			}
		})
		c.makeLeader(1)
		r := c.dial()
		r.write(1, 100, 0, 1)
		var noSnapshots atomic.Bool
		noSnapshots.Store(true)
		c.disks[2].OnCall(func(call crashfs.Call) error {
			if call.Op == crashfs.OpCreate && (strings.HasSuffix(call.Path, ".segment") || noSnapshots.Load() && strings.HasPrefix(call.Path, c.copysetDir(1))) {
				return unix.ENOSPC
			}
			return nil
		})
		for i := range 100 { // more than its three segments
			r.do(r.op(backend.OpWrite, 1, 100, 0, 32<<10))
			if i == 64 { // what it lacks later must fit into two
				r.write(1, 99, 0, 2)
				eventually(t, "the follower", func() bool { return c.hasChunk(2, 99) })
			}
		}
		r.write(1, 101, 0, 2)
		noSnapshots.Store(false)
		eventually(t, "the follower to catch up", func() bool { return c.hasChunk(2, 101) })
	})
}

func TestNothingHangsWhenTheMajorityNeedsAFullLog(t *testing.T) {
	for name, away := range map[string]int{"the leader is lost": 0, "a follower is lost": 1} {
		t.Run(name, virtual.Test(func(t *testing.T) {
			c, full := startFillable(t)
			r := c.dial()
			r.write(1, 100, 0, 1)
			full[2].Store(true)
			c.noSpaceWhile(2, 100, "/data/")
			eventually(t, "its log to wait", func() bool {
				r.write(1, 101, 0, 2)
				return strings.Contains(c.servers[2].Trouble(), "raft log hangs")
			})
			c.kill(away)
			left := c.servers[1-away]
			for _, kind := range []backend.OpKind{backend.OpRead, backend.OpTrim} {
				eventually(t, fmt.Sprint("ENOSPC for a ", kind, " of a new open"), func() bool {
					op := r.op(kind, 1, 102, 0, 4096)
					op.Volume, op.Server, op.Session, op.Seq, op.Low = 8, left.ID(), 9, 1, 1
					return errors.Is(start(r.Chunks, op).wait(t), backend.ErrNoSpace)
				})
			}
			eventually(t, "ENOSPC for a purge", func() bool {
				return errors.Is(left.replicas.get(1).Delete(t.Context(), 8, []backend.ChunkRef{{ID: 102, Size: 1 << 20}}), backend.ErrNoSpace)
			})
			c.start(away)
			r.write(1, 100, 0, 3)
			r.wantBlock(1, 101, 0, 2)
			c.disks[2].OnCall(func(crashfs.Call) error { return nil })
			eventually(t, "the full one to catch up", func() bool { return c.hasChunk(2, 101) && c.servers[2].raftLog.Stalled() == 0 })
		}))
	}
}

// A file system without inodes, or a quota, refuses writes although it has free bytes.
func TestDiskThatRefusesChangesIsFullUntilTheirWaitIsForgotten(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c, _ := startFillable(t)
		r, s := c.dial(), c.servers[2]
		c.disks[2].OnCall(func(call crashfs.Call) error {
			if call.Op == crashfs.OpCreate && strings.HasPrefix(call.Path, "/data/chunks/") {
				return unix.ENOSPC
			}
			return nil
		})
		want := func(after time.Duration, full, trouble bool) {
			t.Helper()
			time.Sleep(after)
			if said := s.trouble.String(); s.space.full.Load() != full || strings.Contains(said, "disk full") != trouble {
				t.Errorf("full: %v, want %v; the trouble is %q", s.space.full.Load(), full, said)
			}
		}
		r.write(1, 100, 0, 7)
		want(10*time.Second, true, true)
		c.disks[2].OnCall(func(crashfs.Call) error { return nil })
		want(4*time.Second, false, true)
		want(4*time.Second, false, false)
	})
}

func TestFullDiskStaysATroubleWhileStallsAreRemembered(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c, full := startFillable(t)
		s := c.servers[2]
		full[2].Store(true)
		time.Sleep(time.Second)
		full[2].Store(false)
		time.Sleep(5 * time.Second)
		if said := s.trouble.String(); s.space.full.Load() || !strings.Contains(said, "disk full") {
			t.Errorf("soon after: full is %v, and the trouble is %q", s.space.full.Load(), said)
		}
		time.Sleep(2 * time.Second)
		if said := s.trouble.String(); said != "" {
			t.Errorf("later the trouble is %q", said)
		}
	})
}
