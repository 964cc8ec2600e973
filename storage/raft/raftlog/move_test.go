package raftlog_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

func storeEntries(t *testing.T, g *raftlog.Group, from, to uint64, size int) {
	t.Helper()
	for index := from; index <= to; index++ {
		if err := errors.Join(g.StoreLog(entry(index, size)), g.WaitDurable(index)); err != nil {
			t.Fatal(err)
		}
	}
}

// Copysets without a majority take no raft snapshot of their last entries.
func TestStuckGroupsDoNotMakeTheLogGrowForEver(t *testing.T) {
	const stuck, entries, size = 5, 4, 4000 // more than a segment together
	fsys := newMachine(crashfs.Options{})
	l := mustOpen(t, fsys, smallOptions())
	for index := uint64(1); index <= entries; index++ {
		for id := range backend.CopysetID(stuck) {
			storeEntries(t, l.Group(2+id), index, index, size)
		}
	}
	busy := l.Group(1)
	for index := uint64(1); index <= 1000; index++ {
		storeEntries(t, busy, index, index, size)
		if err := busy.DeleteRange(index, index); err != nil {
			t.Fatal(err)
		}
		if n := l.Segments(); n > 24 {
			t.Fatalf("%d segments after %d entries", n, index)
		}
	}
	after := mustOpen(t, fsys.Crash(1), smallOptions())
	for id := range backend.CopysetID(stuck) {
		if ref, err := readGroup(after.Group(2 + id)); err != nil || len(ref.entries) != entries {
			t.Errorf("copyset %d after a power cut: %v", 2+id, err)
		}
	}
	if err := errors.Join(l.Close(), after.Close()); err != nil {
		t.Error(err)
	}
}

func TestIdleLogGivesSpaceBack(t *testing.T) {
	fsys := newMachine(crashfs.Options{})
	l := mustOpen(t, fsys, smallOptions())
	defer func() { _ = l.Close() }()
	storeEntries(t, l.Group(1), 1, 100, 30_000) // 50 segments
	if err := l.Group(1).DeleteRange(1, 100); err != nil {
		t.Fatal(err)
	}
	for deadline := time.Now().Add(20 * time.Second); ; time.Sleep(time.Millisecond) {
		files, err := fsys.ReadDir(logDir)
		if err == nil && len(files) <= 20 {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%d files are left: %v", len(files), err)
		}
	}
}

func TestLogThatIsAllNeededIsNotMovedRoundAndRound(t *testing.T) {
	const groups, entries, size = 40, 7, 4000 // 20 segments
	fsys := newMachine(crashfs.Options{})
	l := mustOpen(t, fsys, smallOptions())
	var large atomic.Int32
	fsys.OnCall(func(c crashfs.Call) error {
		if c.Op == crashfs.OpWrite && c.Off > 0 && c.Len > entries*size {
			large.Add(1)
		}
		return nil
	})
	for id := range backend.CopysetID(groups) {
		storeEntries(t, l.Group(1+id), 1, entries, size)
	}
	if err := l.Close(); err != nil || large.Load() > 0 {
		t.Errorf("%d groups were moved; close: %v", large.Load(), err)
	}
}

// A move begins with a reset. In two batches, a power cut could keep the reset and lose entries.
func TestLargeMoveIsOneBatch(t *testing.T) {
	const entries, size = 9, 512 << 10 // more than a usual batch
	opts := smallOptions()
	opts.SegmentBytes = 10 << 20
	fsys := newMachine(crashfs.Options{Unit: 4096})
	l := mustOpen(t, fsys, opts)
	storeEntries(t, l.Group(1), 1, entries, size)
	var largest atomic.Int64
	fsys.OnCall(func(c crashfs.Call) error {
		if c.Op == crashfs.OpWrite && strings.HasSuffix(c.Path, ".segment") && int64(c.Len) > entries*size/2 {
			largest.Store(max(largest.Load(), int64(c.Len)))
		}
		return nil
	})
	for index := uint64(1); largest.Load() == 0 && index < 500; index++ {
		storeEntries(t, l.Group(2), index, index, size)
		if err := l.Group(2).DeleteRange(index, index); err != nil {
			t.Fatal(err)
		}
	}
	if err := l.Close(); err != nil || largest.Load() < entries*size {
		t.Errorf("the largest write had %d bytes, want %d; close: %v", largest.Load(), entries*size, err)
	}
}
