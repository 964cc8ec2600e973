package raftlog_test

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func TestLogOpensOnAFullDiskAfterItGaveSparesBack(t *testing.T) {
	for segments := int64(1); segments <= 12; segments++ {
		t.Run(fmt.Sprint(segments, " segments"), virtual.Test(func(t *testing.T) {
			opts := smallOptions()
			opts.Reserve = 2
			fsys := newMachine(crashfs.Options{})
			l := mustOpen(t, fsys, opts)
			defer func() { _ = l.Close() }()
			g, index := l.Group(1), uint64(0)
			for index < 2 || l.Bytes() < segments*opts.SegmentBytes {
				index++
				if err := errors.Join(g.StoreLog(entry(index, 4000)), g.WaitDurable(index)); err != nil {
					t.Fatal(err)
				}
			}
			if err := errors.Join(g.DeleteRange(1, index-1), g.SetUint64([]byte("k"), 1)); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
			l.SaveSpace(true)
			time.Sleep(time.Second)
			if err := fsys.SyncDir(logDir); err != nil || l.Spares() != opts.Reserve {
				t.Fatalf("%d spare segments are kept, %v", l.Spares(), err)
			}

			full := fsys.Crash(1)
			full.OnCall(func(c crashfs.Call) error {
				if c.Op == crashfs.OpCreate && strings.HasSuffix(c.Path, ".segment") {
					return syscall.ENOSPC
				}
				return nil
			})
			again := mustOpen(t, full, opts)
			defer func() { _ = again.Close() }()
			if last, _ := again.Group(1).LastIndex(); last != index {
				t.Errorf("%d entries of %d", last, index)
			}
		}))
	}
}
