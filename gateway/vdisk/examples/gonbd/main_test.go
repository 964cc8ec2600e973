package main

import (
	"context"
	"path/filepath"
	"testing"

	"github.com/opencurve/curve-nbd/gateway/vdisk/internal/qemutest"
	"github.com/opencurve/curve-nbd/nbd/nbdtest"
)

func TestQemuUsesAVolumeThroughGoNBD(t *testing.T) {
	nbdtest.NeedTools(t, "qemu-io")
	socket := filepath.Join(t.TempDir(), "s")
	qemutest.Check(t, func(ctx context.Context, dir string) error { return serve(ctx, dir, qemutest.Volume, socket) },
		"unix", socket, "nbd+unix:///"+qemutest.Volume+"?socket="+socket)
}
