// Package qemutest checks the examples of package vdisk with qemu-io.
package qemutest

import (
	"bytes"
	"context"
	"net"
	"os/exec"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/gateway/vdisk"
)

const (
	// Volume is the name under which an example must serve.
	Volume      = "db"
	size        = 64 << 20
	testTimeout = time.Minute
)

// Check runs serve on a data directory, and waits until it listens at address. Through url, qemu-io must then
// read what the library has written before, and write what the library reads afterwards.
func Check(t *testing.T, serve func(ctx context.Context, dir string) error, network, address, url string) {
	dir := t.TempDir()
	withDisk(t, dir, true, func(disk *vdisk.Disk) error {
		_, err := disk.WriteAt(bytes.Repeat([]byte{0x11}, 8192), 0)
		return err
	})
	ctx, stop := context.WithTimeout(t.Context(), testTimeout)
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- serve(ctx, dir) }()
	for {
		if conn, err := net.Dial(network, address); err == nil {
			conn.Close()
			break
		}
		select {
		case err := <-ended:
			t.Fatalf("the example has ended before it listened: %v", err)
		case <-time.After(10 * time.Millisecond):
		}
	}
	args := []string{"-f", "raw", url}
	for _, command := range []string{
		"read -P 0x11 0 8k", "read -P 0 8k 64k", "write -z 0 4k", "read -P 0 0 4k",
		"write -P 0x22 16380k 128k", "write -P 0x33 65535k 1k", // across two chunks, and up to the end
		"flush", "read -P 0x22 16380k 128k", "read -P 0x33 65535k 1k",
	} {
		args = append(args, "-c", command)
	}
	if said, err := exec.CommandContext(ctx, "qemu-io", args...).CombinedOutput(); err != nil || bytes.Contains(said, []byte("failed")) {
		t.Errorf("qemu-io: %v\n%s", err, said)
	}
	stop()
	if err := <-ended; err != nil {
		t.Fatalf("the example: %v", err)
	}
	withDisk(t, dir, false, func(disk *vdisk.Disk) error {
		got := make([]byte, 128<<10)
		_, err := disk.ReadAt(got, 16380<<10)
		if bytes.Count(got, []byte{0x22}) != len(got) {
			t.Error("the volume lacks what qemu-io has written")
		}
		return err
	})
}

func withDisk(t *testing.T, dir string, create bool, use func(*vdisk.Disk) error) {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	store, err := vdisk.OpenDir(dir, vdisk.Options{})
	must(err)
	defer store.Close()
	if create {
		must(store.Create(t.Context(), Volume, size))
	}
	disk, err := store.Open(t.Context(), Volume)
	must(err)
	must(use(disk))
	must(disk.Close())
}
