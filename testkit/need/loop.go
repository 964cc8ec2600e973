package need

// This file gives tests a real file system on a loop device.

import (
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/testkit/tier"
)

// MountLoopDevice makes a file system of a kind (ext4, xfs or btrfs) on a disk with that size and sector, and mounts it until
// the test ends.
func MountLoopDevice(t *testing.T, kind string, size int64, sector int) (dir, device string) {
	t.Helper()
	tier.SkipQuick(t)
	mkfs := "mkfs." + kind
	LoopDevices(t)
	Tools(t, mkfs)
	run := func(name string, args ...string) string {
		t.Helper()
		out, err := exec.Command(name, args...).CombinedOutput()
		if err != nil {
			t.Fatalf("%s %q: %v: %s", name, args, err, out)
		}
		return strings.TrimSpace(string(out))
	}
	dir, image := t.TempDir(), filepath.Join(t.TempDir(), "image")
	run("truncate", "-s", strconv.FormatInt(size, 10), image)
	device = run("losetup", "--show", "--find", "--sector-size", strconv.Itoa(sector), image)
	t.Cleanup(func() { run("losetup", "--detach", device) })
	if kind == "ext4" { // as on a large disk, and without writes in the background
		run(mkfs, "-q", "-b", "4096", "-E", "lazy_itable_init=0,lazy_journal_init=0", device)
	} else {
		run(mkfs, "-q", device)
	}
	if err := unix.Mount(device, dir, kind, 0, ""); err != nil {
		t.Fatalf("mount %s: %v", kind, err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, 0); err != nil {
			t.Errorf("unmount %s: %v", dir, err)
		}
	})
	return dir, device
}
