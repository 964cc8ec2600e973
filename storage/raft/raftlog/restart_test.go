package raftlog_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// usualFiles is the documented 768 MiB, in segments.
const usualFiles = 12

func segmentFiles(t *testing.T, fsys disk.FS) (n int) {
	t.Helper()
	names, err := fsys.ReadDir(logDir)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if strings.HasSuffix(name, ".segment") {
			n++
		}
	}
	return n
}

// Nothing is ever deleted, as without a quorum, and the first group has too much to be moved.
func TestRestartsTakeNoSpace(t *testing.T) {
	virtual.Test(func(t *testing.T) {
		const pinned, restarts = 9, 60
		fsys, rnd := newMachine(crashfs.Options{}), rand.New(rand.NewPCG(1, 1))
		l := mustOpen(t, fsys, smallOptions())
		storeEntries(t, l.Group(1), 1, pinned, 4000)
		last := uint64(0)
		for range restarts {
			if rnd.IntN(4) > 0 {
				last++
				storeEntries(t, l.Group(2), last, last, 100)
			}
			switch rnd.IntN(3) {
			case 0:
				_ = l.Close()
			case 1:
				fsys = fsys.Kill()
			case 2:
				fsys = fsys.Kill().Crash(rnd.Uint64())
			}
			_ = l.Close() // its disk may be gone
			l = mustOpen(t, fsys, smallOptions())
			if got, _ := l.Group(2).LastIndex(); got != last || len(l.Damaged()) > 0 {
				t.Fatalf("%d entries of %d, damaged: %v", got, last, l.Damaged())
			}
		}
		defer func() { _ = l.Close() }()
		if l.Segments() > 2 || segmentFiles(t, fsys) > 2+max(smallOptions().Reserve, 2) {
			t.Errorf("%d files after %d restarts: %s", segmentFiles(t, fsys), restarts, l.Dump())
		}
	})(t)
}

func TestLogOpensWithoutASpareSegment(t *testing.T) {
	fsys := newMachine(crashfs.Options{})
	created := 0
	full := func(c crashfs.Call) error {
		if c.Op == crashfs.OpCreate && strings.HasSuffix(c.Path, ".segment") {
			created++
			if created > 1 {
				return syscall.ENOSPC
			}
		}
		return nil
	}
	fsys.OnCall(full)
	for index := uint64(1); index <= 3; index++ {
		l := mustOpen(t, fsys, smallOptions())
		storeEntries(t, l.Group(1), index, index, 100)
		if first, _ := l.Group(1).FirstIndex(); first != 1 || l.Close() != nil {
			t.Fatalf("the log begins at %d, or cannot be closed", first)
		}
	}
}

func TestBloatedLogShrinks(t *testing.T) {
	for _, restart := range []bool{false, true} {
		for _, segments := range []int64{13, 16, 24, 50} {
			t.Run(fmt.Sprint(segments, " segments, restart ", restart), virtual.Test(func(t *testing.T) {
				fsys, opts := newMachine(crashfs.Options{}), smallOptions()
				opts.Reserve = 2
				l := mustOpen(t, fsys, opts)
				defer func() { _ = l.Close() }()
				stuck := uint64(0)
				if restart { // a copyset without a quorum pins the oldest segment
					stuck = 5
					storeEntries(t, l.Group(2), 1, stuck, 4000)
				}
				index := uint64(0)
				for l.Bytes() < segments*opts.SegmentBytes {
					index++
					storeEntries(t, l.Group(1), index, index, 20_000)
				}
				if err := l.Group(1).DeleteRange(1, index); err != nil {
					t.Fatal(err)
				}
				if restart {
					if err := l.Close(); err != nil {
						t.Fatal(err)
					}
					l = mustOpen(t, fsys, opts)
				}
				time.Sleep(30 * time.Second)
				if n := segmentFiles(t, fsys); n > usualFiles {
					t.Errorf("%d files are left: %s", n, l.Dump())
				}
				after := mustOpen(t, fsys.Crash(1), opts)
				defer func() { _ = after.Close() }()
				if last, _ := after.Group(2).LastIndex(); last != stuck || len(after.Damaged()) > 0 || after.Lost() != nil {
					t.Errorf("after a power cut: %d entries of %d, damaged: %v, lost: %v", last, stuck, after.Damaged(), after.Lost())
				}
			}))
		}
	}
}

// reappears tears a batch, so that a later one behind it is whole, and then writes a batch of the same size over the
// torn one. It reports whether the entry of the later batch is back after that.
func reappears(t *testing.T, opts raftlog.Options) bool {
	fsys := newMachine(crashfs.Options{})
	l := mustOpen(t, fsys, opts)
	storeEntries(t, l.Group(1), 1, 1, 100)
	stale := raftlog.AppendBehindGap(t, l, entry(3, 100))
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	stale(fsys)
	l = mustOpen(t, fsys, opts)
	storeEntries(t, l.Group(1), 2, 2, 100)
	err := l.Close()
	l = mustOpen(t, fsys, opts)
	last, _ := l.Group(1).LastIndex()
	if err := errors.Join(err, l.Close()); err != nil {
		t.Fatal(err)
	}
	return last != 2
}

func TestBatchBehindATornOneDoesNotComeBack(t *testing.T) {
	if reappears(t, smallOptions()) {
		t.Error("an entry that a start has dropped is back")
	}
	if raftlog.Plantable && !reappears(t, smallOptions().WithBug("skip the wipe at open")) {
		t.Error("the test does not notice a start that wipes nothing")
	}
}
