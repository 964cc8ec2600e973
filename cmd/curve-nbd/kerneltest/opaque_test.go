package kerneltest

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// startUdev runs udev with the rules of the package.
func startUdev(t *testing.T) {
	t.Helper()
	must(t, "sh", "-c", "mkdir -p /run/udev/rules.d && cp *.rules /run/udev/rules.d")
	must(t, "/lib/systemd/systemd-udevd", "--daemon")
	t.Cleanup(func() {
		exec.Command("udevadm", "control", "--exit").Run()
		os.RemoveAll("/run/udev") // while its socket exists, cryptsetup waits for udev
	})
}

// testGuestDisk maps a disk with partitions, and one that is a physical volume as a whole.
func testGuestDisk(t *testing.T) {
	g := startGateway(t)
	must(t, "modprobe", "dm-mod")
	must(t, "env", "DM_DISABLE_UDEV=1", "sh", "-ec", `printf 'size=32MiB\nsize=16MiB\n' | sfdisk -q $0
vgcreate parted $0p1; lvcreate -an -Zn -L 8M -n root parted; mkfs.ext4 -qL tenant $0p2
vgcreate whole $1; lvcreate -an -Zn -L 8M -n root whole`, g.device("parted", "64M"), g.device("whole", "64M"))
	g.ok("unmap", "--all")
	os.RemoveAll("/run/lvm")
	startUdev(t)

	wantOpaque := func(when string) {
		t.Helper()
		must(t, "sh", "-ec", ": >>/dev/curve/parted; udevadm trigger --settle --action=add --subsystem-match=block")
		for _, pattern := range []string{"/sys/block/nbd*/nbd*p*", "/dev/disk/by-label/tenant", "/dev/disk/by-id/lvm-pv-*", "/dev/mapper/*-root"} {
			if found, _ := filepath.Glob(pattern); len(found) > 0 {
				t.Errorf("%s, the host has %s", when, found)
			}
		}
	}
	tab := "--tab=" + filepath.Join(g.dir, "curvetab")
	g.ok("map", "parted", "--guest", "--boot", tab)
	whole := g.ok("map", "whole", "--standby", "--boot", tab)
	wantOpaque("after map")
	const filter = `devices/global_filter=["r|^/dev/curve-guest/|"]`
	if found := must(t, "pvs", "--noheadings", "--config", filter); strings.Contains(found, "whole") {
		t.Errorf("LVM with the guide's filter finds %s", found)
	}
	must(t, "dmsetup", "create", "curve-nbd-claim", "--table", "0 131072 linear "+whole+" 0")
	wantOpaque("below the name of an encrypted claim")
	must(t, "dmsetup", "remove", "--retry", "curve-nbd-claim")

	g.replace()
	g.ok("volume", "resize", "parted", "128M")
	g.until("the partitions are gone", func() bool {
		return !strings.Contains(must(t, "sh", "-c", ": </dev/curve/parted; cat /proc/partitions"), "p1")
	})
	wantOpaque("after a handover and a resize")
	g.ok("unmap", "--all")
	g.ok("map", "--all", tab)
	wantOpaque("after a boot")

	g.ok("unmap", "--all")
	g.ok("map", "parted")
	must(t, "ls", "/dev/curve/parted-part2", "/dev/disk/by-label/tenant", "/dev/mapper/parted-root")
	g.ok("unmap", "parted", "--unmount")
}
