package chunkserver

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// TestRotIsFoundWhereNobodyReads: a byte of a follower flips, which only its own disk knows.
func TestRotIsFoundWhereNobodyReads(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, func(_ int, o *Options) { o.ScrubEvery = time.Second })
		r := c.dial()
		r.write(1, 100, 0, 7)
		victim := 0
		c.mds.await(t, "a leader", func(m *fakeMDS) bool {
			victim = int(m.leaderOf(1)) % 3 // the one after it
			return m.leaderOf(1) != 0
		})
		const header = 64 << 10
		err := errors.New("never tried")
		for late := time.Now().Add(20 * time.Second); err != nil; time.Sleep(10 * time.Millisecond) {
			err = c.disks[victim].Flip("/data/chunks/64/0000000000000064", header+100, 3)
			if time.Now().After(late) {
				t.Fatalf("the follower has no such chunk: %v", err)
			}
		}
		for late := time.Now().Add(20 * time.Second); c.servers[victim].scrubs.repaired.Load() == 0; time.Sleep(10 * time.Millisecond) {
			if time.Now().After(late) {
				t.Fatalf("nobody has found it: %d chunks were read, %d damaged", c.servers[victim].scrubs.chunks.Load(), c.servers[victim].scrubs.damaged.Load())
			}
		}
		if n := c.servers[victim].scrubs.damaged.Load(); n != 1 {
			t.Errorf("%d chunks were damaged", n)
		}
	})
}

// TestWhatOneReplicaAloneHasIsReplaced: its checksums match, so only the others can tell.
func TestWhatOneReplicaAloneHasIsReplaced(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, func(_ int, o *Options) { o.ScrubEvery = time.Second })
		r := c.dial()
		r.write(1, 100, 0, 7)
		victim := 0
		c.mds.await(t, "a leader", func(m *fakeMDS) bool {
			victim = int(m.leaderOf(1)) % 3 // the one after it
			return m.leaderOf(1) != 0
		})
		store := c.servers[victim].store
		block := func(kind backend.OpKind, p []byte) []byte {
			t.Helper()
			op := backend.Op{Kind: kind, Volume: 7, Epoch: 1, Chunk: backend.ChunkRef{ID: 100, Copyset: 1, Size: 1 << 20}, Len: int64(len(p)), Data: p}
			done := make(chan struct{})
			op.Done = completer(func() { close(done) })
			store.Submit(&op)
			<-done
			if op.Err != nil {
				t.Fatal(op.Err)
			}
			return p
		}
		for late := time.Now().Add(20 * time.Second); block(backend.OpRead, make([]byte, 4096))[0] != 7; time.Sleep(10 * time.Millisecond) {
			if time.Now().After(late) {
				t.Fatal("the follower has not got the write")
			}
		}
		block(backend.OpWrite, bytes.Repeat([]byte{9}, 4096))
		for late := time.Now().Add(20 * time.Second); block(backend.OpRead, make([]byte, 4096))[0] != 7; time.Sleep(10 * time.Millisecond) {
			if time.Now().After(late) {
				t.Fatal("nobody has noticed")
			}
		}
		mended := int64(0)
		for _, s := range c.servers {
			mended += s.scrubs.repaired.Load()
		}
		for late := time.Now().Add(5 * time.Second); mended == 0 && time.Now().Before(late); time.Sleep(10 * time.Millisecond) {
			for _, s := range c.servers {
				mended += s.scrubs.repaired.Load()
			}
		}
		if mended == 0 {
			t.Error("it was not counted")
		}
	})
}

type completer func()

func (f completer) OpDone(*backend.Op) { f() }

func TestScrubsAreSpread(t *testing.T) {
	var r scrubRecord
	now := time.Unix(1_700_000_000, 0)
	all := []backend.CopysetID{1, 2, 3, 4, 5, 6, 7, 8}
	if id := r.due(all, now, 100*time.Hour); id != 0 {
		t.Errorf("%v is due at once", id)
	}
	done := map[backend.CopysetID]int{}
	days := map[int]bool{}
	for hour := range 1000 {
		if id := r.due(all, now.Add(time.Duration(hour)*time.Hour), 100*time.Hour); id != 0 {
			r.At[id] = now.Add(time.Duration(hour) * time.Hour).Unix()
			done[id]++
			days[hour%100] = true
		}
	}
	for _, id := range all {
		if done[id] < 9 || done[id] > 10 {
			t.Errorf("%v was scrubbed %d times in 10 periods", id, done[id])
		}
	}
	if len(days) < 4 {
		t.Errorf("all are scrubbed in the same %d hours", len(days))
	}
	r.due(all[:2], now, time.Hour)
	if len(r.At) != 2 {
		t.Errorf("it remembers %d copysets of 2", len(r.At))
	}
}

// Leaderships move, so it may be that no replica leads when its turn comes.
func TestReplicaThatWasScrubbedAsAFollowerComparesWhenItLeads(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, func(_ int, o *Options) { o.ScrubEvery = time.Hour })
		c.dial().write(1, 100, 0, 7)
		s, owed := c.servers[1], map[backend.CopysetID]bool{}
		eventually(t, "a scrub that leaves the comparison for later", func() bool {
			c.makeLeader(1)
			return s.scrubs.scrub(1, owed) && owed[1]
		})
		eventually(t, "the comparison", func() bool {
			c.makeLeader(2)
			s.scrubs.comparePending(owed)
			return !owed[1]
		})
	})
}

func TestAScrubThatIsDatedInTheFutureDoesNotPutOffTheNext(t *testing.T) {
	now, here := time.Unix(1_700_000_000, 0), []backend.CopysetID{1}
	r := scrubRecord{At: map[backend.CopysetID]int64{1: now.AddDate(1, 0, 0).Unix()}}
	r.due(here, now, time.Hour)
	if r.due(here, now.Add(time.Hour), time.Hour) != 1 {
		t.Errorf("it is not due after its period, but dated %v", time.Unix(r.At[1], 0))
	}
}
