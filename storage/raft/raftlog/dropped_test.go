package raftlog_test

import (
	"bytes"
	"log/slog"
	"path"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// A log stores three entries and is killed. Each byte rots in turn. Over two starts, the log must keep the last entry, report
// damage, or say that it may have dropped that entry.
func TestNoRotLosesTheLastEntryUnnoticed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		check := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		opts := raftlog.Options{SegmentBytes: 64 << 10, Logger: slog.New(slog.DiscardHandler)}
		fs, last := crashfs.New(crashfs.Options{Unit: 512}), backend.LogPosition{Term: 2, Index: 3}
		var segment string
		fs.OnCall(func(call crashfs.Call) error {
			if call.Op == crashfs.OpWrite && call.Len < 8<<10 && path.Ext(call.Path) == ".segment" {
				segment = call.Path
			}
			return nil
		})
		log, err := raftlog.Open(fs, "/log", opts)
		check(err)
		for index := range last.Index {
			check(log.Group(1).StoreLog(&raft.Log{Index: index + 1, Term: last.Term, Data: bytes.Repeat([]byte{7}, 600)}))
			synctest.Wait()
		}
		disk := fs.Kill()
		_ = log.Close() // the process is dead

		dropped := 0
		for off := int64(0); off < 12<<10; off += tier.Size[int64](61, 7) {
			rotten := disk.Crash(0)
			check(rotten.Flip(segment, off, 0))
			for range 2 {
				log, err := raftlog.Open(rotten, "/log", opts)
				check(err)
				if has, _ := log.Group(1).LastIndex(); has < last.Index && len(log.Damaged()) == 0 {
					dropped++
					if raftlog.Dropped(log.Group(1)).Before(last) {
						t.Fatalf("rot at %d loses the last entry unnoticed", off)
					}
				}
				damaged := len(log.Damaged()) > 0
				check(log.Close())
				if damaged {
					break
				}
			}
		}
		if dropped == 0 {
			t.Error("no rot has hit the last write")
		}
	})
}
