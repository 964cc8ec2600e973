package main

import (
	"context"
	"path/filepath"
	"syscall"
	"testing"

	nbdbackend "github.com/pojntfx/go-nbd/pkg/backend"

	"github.com/opencurve/curve-nbd/gateway/vdisk/internal/qemutest"
	"github.com/opencurve/curve-nbd/testkit/need"
)

func TestQemuUsesAVolumeThroughGoNBD(t *testing.T) {
	need.Tools(t, "qemu-io")
	socket := filepath.Join(t.TempDir(), "s")
	qemutest.Check(t, func(ctx context.Context, dir string) error { return serve(ctx, dir, qemutest.Volume, socket) },
		"unix", socket, "nbd+unix:///"+qemutest.Volume+"?socket="+socket)
}

// unsyncable takes writes, but cannot make them durable.
type unsyncable struct{ nbdbackend.Backend }

func (unsyncable) Sync() error { return syscall.EIO }

func TestWriteFailsUnlessItIsDurable(t *testing.T) {
	disk := writeThrough{unsyncable{nbdbackend.NewMemoryBackend(make([]byte, 512))}}
	if _, err := disk.WriteAt([]byte("data"), 0); err != syscall.EIO {
		t.Errorf("got %v", err)
	}
}
