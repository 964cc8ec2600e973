package replicated_test

import (
	"errors"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func TestFailureOfAnyFsyncDuringAStartIsAnErrorAndLosesNothing(t *testing.T) {
	for good, started := int64(0), false; !started && !t.Failed(); good++ {
		virtual.Run(t, func(t *testing.T) {
			o := newOne(t)
			if err := o.start(); err != nil {
				t.Fatal(err)
			}
			if err := put(t.Context(), o.store(), "a", "1"); err != nil {
				t.Fatal(err)
			}
			o.stop()

			var syncs atomic.Int64
			o.fs = &hangingDisk{FS: disk.OS(), failsSync: func() bool { return syncs.Add(1) > good }}
			err := o.start()
			started = err == nil
			if started {
				if good == 0 {
					t.Error("it has started without an fsync")
				}
				o.stop()
			} else if !errors.Is(err, syscall.EIO) && !errors.Is(err, backend.ErrIO) {
				t.Errorf("after %d good fsyncs, the error hides its cause: %v", good, err)
			}

			o.fs = disk.OS()
			if err := o.start(); err != nil {
				t.Fatal(err)
			}
			if got := get(t, o.store(), "a"); got != "1" {
				t.Errorf("after %d good fsyncs and a restart, a is %q", good, got)
			}
		})
	}
}
