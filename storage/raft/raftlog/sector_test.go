package raftlog_test

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/need"
)

// appendBatches writes n batches of different sizes.
func appendBatches(t *testing.T, l *raftlog.Log, n uint64) {
	t.Helper()
	for i := uint64(1); i <= n; i++ {
		if err := errors.Join(l.Group(1).StoreLog(entry(i, int(i*700%5000))), l.Group(1).WaitDurable(i)); err != nil {
			t.Fatal(err)
		}
	}
}

func wantBatches(t *testing.T, l *raftlog.Log, n uint64) {
	t.Helper()
	for i := uint64(1); i <= n; i++ {
		var got raft.Log
		if err := l.Group(1).GetLog(i, &got); err != nil || !sameEntry(got, *entry(i, int(i*700%5000))) {
			t.Fatalf("entry %d: %s, %v", i, brief(got), err)
		}
	}
}

func TestWritesCoverWholeSectors(t *testing.T) {
	fsys := newMachine(crashfs.Options{Unit: 4096})
	fsys.OnCall(func(c crashfs.Call) error {
		if inLog(c, crashfs.OpWrite) && strings.HasSuffix(c.Path, ".segment") && (c.Off%4096 != 0 || c.Len%4096 != 0) {
			t.Errorf("%v covers a sector in part", c)
		}
		return nil
	})
	l := mustOpen(t, fsys, smallOptions())
	defer l.Close()
	appendBatches(t, l, 60)
	after := mustOpen(t, fsys.Crash(1), smallOptions())
	defer after.Close()
	wantBatches(t, after, 60)
}

func TestDiskWithLargeSectorsIsNotReadForAWrite(t *testing.T) {
	for _, kind := range []string{"ext4", "xfs", "btrfs"} {
		t.Run(kind, func(t *testing.T) {
			dir, device := need.MountLoopDevice(t, kind, 512<<20, 4096)
			reads := func() int {
				stat, err := os.ReadFile("/sys/block/" + filepath.Base(device) + "/stat")
				if err != nil {
					t.Fatal(err)
				}
				n, _ := strconv.Atoi(strings.Fields(string(stat))[0])
				return n
			}
			open := func() *raftlog.Log {
				l, err := raftlog.Open(disk.OS(), dir+"/log", raftlog.Options{SegmentBytes: 4 << 20})
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { _ = l.Close() })
				return l
			}
			l := open()
			before := reads()
			appendBatches(t, l, 300)
			if n := reads() - before; n >= 30 {
				t.Errorf("300 batches made the disk read %d times", n)
			}
			if err := l.Close(); err != nil {
				t.Fatal(err)
			}
			wantBatches(t, open(), 300)
		})
	}
}
