package raftlog_test

import (
	"errors"
	"io"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

// The disk's ordinary fsync works in all cases, and must not be taken for a cure of a failed write.
func TestAsynchronousWriteIsRepeatedOnlyAfterARefusalOrWithoutSpace(t *testing.T) {
	for cause, want := range map[error]error{errors.ErrUnsupported: nil, unix.ENOSPC: nil, io.ErrShortWrite: backend.ErrIO, unix.EIO: backend.ErrIO} {
		t.Run(cause.Error(), func(t *testing.T) {
			fsys := newMachine(crashfs.Options{})
			l := mustOpen(t, fsys, smallOptions())
			defer func() { _ = l.Close() }()
			var tried atomic.Bool
			fsys.OnCall(func(c crashfs.Call) error {
				if inLog(c, crashfs.OpSyncData) && c.Len > 0 {
					tried.Store(true)
					return cause
				}
				return nil
			})
			err := errors.Join(l.Group(1).StoreLog(entry(1, 3000)), l.Group(1).WaitDurable(1))
			if !errors.Is(err, want) || !tried.Load() {
				t.Fatalf("the entry: %v, want %v; written asynchronously: %v", err, want, tried.Load())
			}
			for seed := uint64(0); want == nil && seed < 10; seed++ {
				after := mustOpen(t, fsys.Crash(seed), smallOptions())
				if after.Group(1).Durable() != 1 {
					t.Errorf("power cut %d has lost the entry", seed)
				}
				_ = after.Close()
			}
		})
	}
}
