package chunkstore_test

import (
	"bytes"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

// restart replaces the process of the rig, without a clean stop.
func (r *rig) restart(fs *crashfs.FS) {
	r.Helper()
	_ = r.store.Close() // its process is dead, or its machine
	r.fs = fs
	r.open()
}

// TestFailedSyncIsNotTrustedAfterARestart fails each sync of a workload in turn. What the next process reads
// and flushes must still be there without the page cache.
func TestFailedSyncIsNotTrustedAfterARestart(t *testing.T) {
	for failing := 1; failing <= 9; failing++ {
		r := newRig(t, crashfs.Options{})
		syncs := 0
		r.fs.OnCall(func(c crashfs.Call) error {
			if c.Op == crashfs.OpSyncData && c.Path == testChunkPath {
				syncs++
				if syncs == failing {
					return unix.ENOSPC
				}
			}
			return nil
		})
		for i := range uint64(3) { // creation, the dirty mark, data and cleaning
			_ = r.do(backend.OpWrite, int64(i)*block, content(i+1, 2*block), 0)
			_ = r.flush()
			r.store.CleanIdle()
		}
		if syncs < failing {
			t.Fatalf("the workload has only %d syncs", syncs)
		}
		r.restart(r.fs.Kill())
		r.write(8*block, content(9, block))
		want, err := r.read(0, 9*block)
		if err != nil || r.flush() != nil {
			t.Fatalf("sync %d failed: after the restart: %v", failing, err)
		}
		machine := r.fs
		for seed := range uint64(8) {
			after := &rig{T: t, fs: machine.Crash(seed)}
			after.open()
			if got, err := after.read(0, 9*block); err != nil || !bytes.Equal(got, want) {
				t.Errorf("sync %d failed, seed %d: flushed data has changed with a power cut: %v", failing, seed, err)
			}
			_ = after.store.Close()
		}
	}
}

func TestWritebackErrorOfAKilledProcessFailsTheNextFlush(t *testing.T) {
	r := newRig(t, crashfs.Options{})
	r.write(0, content(1, block))
	r.reopen()
	r.write(0, content(2, block))
	next := r.fs.Kill()
	next.FailWriteback(testChunkPath, unix.EIO)
	reported := map[crashfs.OpKind]bool{}
	next.OnCall(func(c crashfs.Call) error { // Linux reports the error once to syncfs, and once to fsync
		if (c.Op == crashfs.OpSyncAll || c.Op == crashfs.OpSyncData && c.Path == testChunkPath) && !reported[c.Op] {
			reported[c.Op] = true
			return unix.EIO
		}
		return nil
	})
	r.restart(next)
	r.wantError("flush", r.flush(), backend.ErrIO)
	r.wantContent(0, content(1, block))
}

func TestOpenFailsWhileTheDiskDoes(t *testing.T) {
	fs := crashfs.New(crashfs.Options{})
	fs.OnCall(failOn(crashfs.OpSyncAll, unix.EIO))
	_, err := chunkstore.Open(fs, storeDir, smallOptions())
	(&rig{T: t}).wantError("open", err, backend.ErrIO)
}
