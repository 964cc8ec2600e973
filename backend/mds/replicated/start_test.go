package replicated_test

import (
	"errors"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/disk"
	"github.com/opencurve/curve-nbd/backend/internal/virtual"
)

// dyingDisk fails every fsync of a file after a number of good ones.
type dyingDisk struct {
	disk.FS
	goodSyncs atomic.Int64
}

type dyingFile struct {
	disk.File
	d *dyingDisk
}

func (d *dyingDisk) wrap(f disk.File, err error) (disk.File, error) {
	if err != nil {
		return nil, err
	}
	return dyingFile{f, d}, nil
}

func (d *dyingDisk) Open(path string) (disk.File, error)   { return d.wrap(d.FS.Open(path)) }
func (d *dyingDisk) Create(path string) (disk.File, error) { return d.wrap(d.FS.Create(path)) }

func (f dyingFile) SyncData() error {
	if f.d.goodSyncs.Add(-1) < 0 {
		return syscall.EIO
	}
	return f.File.SyncData()
}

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

			d := &dyingDisk{FS: disk.OS()}
			d.goodSyncs.Store(good)
			o.fs = d
			err := o.start()
			if started = err == nil; started {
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
