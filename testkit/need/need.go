// Package need lets a test say what it needs of the machine. A test that lacks something is skipped, and the summary of
// the run gives the reason. With CURVE_REQUIRE_TOOLS set, as in CI and the long targets, it fails instead.
//
// Tests that check the project's files get them from TrackedFiles, which needs a git checkout. An untracked Go file in
// a tracked package still counts, because Go compiles it with the package.
package need

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// Missing ends a test that this machine cannot run, for the given reason.
func Missing(t testing.TB, format string, args ...any) {
	t.Helper()
	why := strings.Join(strings.Fields(fmt.Sprintf(format, args...)), " ") // scripts/summary.sh reads one line
	if os.Getenv("CURVE_REQUIRE_TOOLS") != "" {
		t.Fatalf("CURVE_REQUIRE_TOOLS forbids leaving this test out: %s", why)
	}
	// Go must not reuse this result once the tool is installed. Each make target gives the program a new time stamp.
	_, _ = os.Stat(os.Getenv("CURVE_TEST_PROGRAM"))
	t.Skipf("LEFT OUT: %s", why)
}

// Tools needs programs, or files by their whole path.
func Tools(t testing.TB, names ...string) {
	t.Helper()
	for _, name := range names {
		_, err := exec.LookPath(name)
		if filepath.IsAbs(name) {
			_, err = os.Stat(name)
		}
		if err != nil {
			Missing(t, "%s is not installed", name)
		}
	}
}

// QEMUWithISCSI needs QEMU's driver for iscsi://, which distributions package apart from its tools.
func QEMUWithISCSI(t testing.TB) {
	t.Helper()
	Tools(t, "qemu-io")
	// With the driver, it complains of the incomplete URL instead.
	if said, _ := exec.Command("qemu-io", "-f", "raw", "iscsi:").CombinedOutput(); strings.Contains(string(said), "Unknown protocol") {
		Missing(t, "QEMU's iSCSI driver (qemu-block-extra) is not installed")
	}
}

// Root needs the right to act for other users. The root of a container may lack it.
func Root(t testing.TB) {
	t.Helper()
	if os.Geteuid() != 0 {
		Missing(t, "needs root")
	}
	const nobody = 65534
	if os.Chown(t.TempDir(), nobody, nobody) != nil {
		Missing(t, "root cannot act for other users here")
	}
}

// Mounts needs the right to mount file systems.
func Mounts(t testing.TB) {
	t.Helper()
	Root(t)
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, ""); err != nil {
		Missing(t, "cannot mount: %v", err)
	}
	if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
		t.Fatal(err)
	}
}

// LoopDevices needs loop devices, and the right to mount them.
func LoopDevices(t testing.TB) {
	t.Helper()
	Mounts(t)
	Tools(t, "losetup", "mount")
	Device(t, "/dev/loop-control")
}

// Device needs a device that can be read and written.
func Device(t testing.TB, path string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		Missing(t, "%v", err)
	}
	f.Close()
}

// Program puts curve-nbd at path. It copies the one that a make target has built and named in CURVE_TEST_PROGRAM, or
// else builds it.
func Program(path string) error {
	cmd := exec.Command("go", "build", "-o", path, "github.com/opencurve/curve-nbd/cmd/curve-nbd")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if built := os.Getenv("CURVE_TEST_PROGRAM"); built != "" {
		// If this process wrote the file, a child of another test could inherit it and keep it busy.
		cmd = exec.Command("cp", built, path)
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", cmd, err, out)
	}
	return nil
}
