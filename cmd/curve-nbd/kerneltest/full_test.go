package kerneltest

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// testGuestOnFullDisk checks that a guest's write outlasts a full disk. The kernel would turn ENOSPC into EIO.
func testGuestOnFullDisk(t *testing.T) {
	disk := t.TempDir()
	must(t, "mount", "-t", "tmpfs", "-o", "size=96m", "small", disk)
	t.Cleanup(func() { must(t, "umount", disk) })
	g := startGateway(t, "--data-dir", filepath.Join(disk, "data"), "--drain-timeout", "1s")
	kept, forced := g.device("kept", "64M", "--standby"), g.device("forced", "64M", "--guest")
	filler := filepath.Join(disk, "filler")
	execute(t, nil, "dd", "if=/dev/zero", "of="+filler, "bs=1M")
	write := func(dev string) chan error {
		ended := make(chan error, 1)
		go func() {
			ended <- exec.Command("qemu-io", "-f", "raw", "-t", "none", "-c", "write -P 7 0 24M", dev).Run()
		}()
		return ended
	}
	waits := func(volume string) {
		g.until(volume+" waits for space", func() bool { return strings.Contains(g.run("health").out, "waits for space on "+volume) })
	}
	keptEnded, forcedEnded := write(kept), write(forced)
	waits("kept")
	waits("forced")

	g.run("unmap", "--force", forced)
	if <-forcedEnded == nil {
		t.Error("a write succeeded without space")
	}
	g.stop(syscall.SIGTERM)
	g.launch()
	waits("kept")
	g.refused(4, "once the requests under way are answered", "volume", "resize", "kept", "--size", "128M")

	if err := os.Remove(filler); err != nil {
		t.Fatal(err)
	}
	if err := <-keptEnded; err != nil {
		t.Errorf("the write that has waited: %v", err)
	}
	must(t, "qemu-io", "-f", "raw", "-t", "none", "-c", "read -P 7 0 24M", kept)
	g.until("the device has grown", func() bool { return strings.TrimSpace(must(t, "blockdev", "--getsize64", kept)) == "134217728" })
}
