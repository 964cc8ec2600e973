package kerneltest

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/curvetest"
)

// startOnCurveBS starts a gateway of the user alice, and returns its client.conf too.
func startOnCurveBS(t *testing.T) (g *gateway, conf string) {
	t.Helper()
	conf = filepath.Join(t.TempDir(), "client.conf")
	if err := os.WriteFile(conf, []byte("mds.listen.addr="+strings.Join(curvetest.Start(t, curvetest.Options{}).MDS(), ",")), 0o600); err != nil {
		t.Fatal(err)
	}
	return startGateway(t, "--curve-conf", conf, "--curve-user", "alice", "--data-dir", t.TempDir()), conf
}

// testCurvesScripts does what scripts for Curve's own tool do.
func testCurvesScripts(t *testing.T) {
	g, conf := startOnCurveBS(t)
	g.create("alice/my db", "10G")
	image, tab, point := "cbd:pool//alice/my db_alice_:"+conf, filepath.Join(g.dir, "curvetab"), t.TempDir()
	dev := g.ok("map", image, "--timeout", "7200", "--try_netlink", "--tab", tab)
	if got := strings.TrimSpace(must(t, "cat", "/sys/block/"+filepath.Base(dev)+"/queue/discard_max_bytes")); got != "0" {
		t.Errorf("the device discards up to %s bytes", got)
	}
	must(t, "mkfs.ext4", "-q", dev, "16M")
	g.stop(syscall.SIGKILL)
	g.start()
	if list := g.ok("list-mapped"); !strings.Contains(list, image) || !strings.Contains(list, "reattach-timeout=7200s") {
		t.Errorf("list-mapped shows\n%s", list)
	}

	line := strings.TrimSpace(must(t, "cat", tab)) + "\t" + point + "\t-t ext4 -o noatime\n"
	if err := os.WriteFile(tab, []byte(line), 0o644); err != nil {
		t.Fatal(err)
	}
	g.until("the device is attached", func() bool { return g.mapped()[0].State == "attached" })
	g.ok("unmap", "--all")
	for range 2 { // at boot, and at a reload
		g.ok("map", "--all", "--no-start", "--tab", tab)
	}
	if mounts := must(t, "cat", "/proc/mounts"); strings.Count(mounts, dev+" "+point+" ext4 rw,noatime") != 1 {
		t.Errorf("by the line %q, the mounts are\n%s", line, mounts)
	}
	g.ok("unmap", "--unmount", "--retry_times", "3", "--sleep_ms", "100", image, "--tab", tab)
	if left := must(t, "cat", tab); left != "" {
		t.Errorf("the table still has %q", left)
	}
}

// testCurveBSLinks needs udev.
func testCurveBSLinks(t *testing.T) {
	g, _ := startOnCurveBS(t)
	g.starts = true
	wantLink(t, `alice/a\x20b@c+\x1b\x24数`, g.device("alice/a b@c+\x1b$数", "10G"))
}

func testFrozenBackupOnCurveBS(t *testing.T) {
	g, _ := startOnCurveBS(t)
	g.create("alice/db", "10G")
	dev, dir, place := g.ok("map", "alice/db"), t.TempDir(), filepath.Join(t.TempDir(), "backups")
	must(t, "mkfs.ext4", "-q", dev, "8M")
	must(t, "mount", dev, dir)
	if err := os.WriteFile(filepath.Join(dir, "file"), []byte("not synced"), 0o600); err != nil {
		t.Fatal(err)
	}
	g.starts = true // the command starts its program again
	g.ok("backup", "create", "alice/db", "--to", place, "--freeze")
	must(t, "umount", dir)
	g.ok("backup", "restore", place, "alice/db/latest", "alice/restored")
	restored := g.ok("map", "alice/restored", "--read-only")
	if got := must(t, "debugfs", "-R", "cat file", restored); !strings.Contains(got, "not synced") { // it ignores the journal
		t.Errorf("the backup has %q", got)
	}
	g.ok("unmap", "--all")
}
