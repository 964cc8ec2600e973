package kerneltest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
)

func csiTests() []part {
	return []part{
		{"CSI life of a claim", testClaimLife}, {"CSI formats only blank volumes", testFormatsOnlyBlank},
		{"CSI killed while it formats", testKilledFormat}, {"CSI restarts", testDriverRestarts},
		{"CSI two nodes", testTwoNodes}, {"CSI sanity", testSanity}, {"CSI replaced pod", testReplacedPod},
		{"CSI space comes back", testSpaceComesBack}, {"CSI migration", testMigration}, {"CSI private mounts", testPrivateMounts},
		{"CSI in a store that requires encryption", testRequiredEncryption},
	}
}

func testClaimLife(t *testing.T) {
	must(t, "modprobe", "-a", "dm-crypt", "xts", "ecb")
	d := startDriver(startGateway(t))
	for i, c := range []claim{{fs: "ext4"}, {fs: "xfs", passphrase: "sesame\n"}, {passphrase: "sesame"}} {
		wantSize := func(c claim, mib int64) {
			t.Helper()
			stats := sure(d.NodeGetVolumeStats(t.Context(), &csi.NodeGetVolumeStatsRequest{VolumeId: c.VolumeId, VolumePath: d.path(c, "pod")}))(t)
			if got := stats.Usage[0].Total >> 20; got > mib || got < mib-100 || c.fs == "" && got != mib {
				t.Errorf("%+v has %d MiB, want about %d", c, got, mib)
			}
		}
		text := fmt.Sprint("the plain text of claim ", i)
		c = d.provision("source", 320, c)
		sure(0, writeSynced(d.use(c), text, 0))(t)
		d.wantRefusal(d.publish(c, "second"), codes.FailedPrecondition, "ReadWriteOncePod")
		if found := execute(t, nil, "grep", "-rqaF", text, d.dir+"/data").code == 0; found != (c.passphrase == "") {
			t.Errorf("%+v: plain text in the chunk files: %v", c, found)
		}
		larger := &csi.CapacityRange{RequiredBytes: 500 << 20}
		sure(d.ControllerExpandVolume(t.Context(), &csi.ControllerExpandVolumeRequest{VolumeId: c.VolumeId, CapacityRange: larger}))(t)
		sure(d.NodeExpandVolume(t.Context(), &csi.NodeExpandVolumeRequest{VolumeId: c.VolumeId, VolumePath: d.path(c, "pod"), CapacityRange: larger}))(t)
		wantSize(c, 500)
		clone := d.provision("clone", 700, c)
		if wrong := clone; c.passphrase != "" {
			wrong.passphrase = "barley"
			d.wantRefusal(d.stage(wrong), codes.InvalidArgument, "wrong passphrase")
		}
		wantText(t, d.use(clone), text)
		wantSize(clone, 700)
		for _, one := range []claim{c, clone} {
			d.release(one)
			sure(d.DeleteVolume(t.Context(), &csi.DeleteVolumeRequest{VolumeId: one.VolumeId}))(t)
		}
	}
	d.wantNothingAttached()
}

func testFormatsOnlyBlank(t *testing.T) {
	d := startDriver(startGateway(t))
	c := d.provision("data in the middle", 400, claim{})
	sure(0, writeSynced(d.use(c), "x", 200<<20))(t)
	d.release(c)
	c.fs = "ext4"
	d.wantRefusal(d.stage(c), codes.FailedPrecondition, "unknown kind")
	c.passphrase, c.VolumeContext = "sesame", map[string]string{"encrypted": "true"}
	d.wantRefusal(d.stage(c), codes.FailedPrecondition, "unknown kind")

	c = d.provision("another file system", 400, claim{fs: "ext4"})
	d.use(c)
	d.release(c)
	c.fs = "xfs"
	d.wantRefusal(d.stage(c), codes.FailedPrecondition, "(ext4)")

	c = d.provision("unreadable", 32, claim{})
	sure(0, writeSynced(d.use(c), "a block that rots", 0))(t)
	d.release(c)
	d.stop(syscall.SIGTERM)
	must(t, "sh", "-ec", `grep -raobF 'a block that rots' $0/data/chunks | while IFS=: read -r f at _; do printf X | dd of="$f" bs=1 seek=$at conv=notrunc; done`, d.dir)
	d.start()
	c.fs = "ext4"
	if d.stage(c) == nil {
		t.Error("a volume that cannot be read was staged")
	}
	d.wantNothingAttached()
}

// testKilledFormat replaces each program, once, by one that does a part of its work and then kills the driver.
func testKilledFormat(t *testing.T) {
	must(t, "modprobe", "-a", "dm-crypt", "xts", "ecb")
	d := startDriver(startGateway(t))
	for _, row := range []struct {
		claim
		program, halfway string
	}{
		{claim{fs: "ext4"}, "mkfs.ext4", `dd if=/dev/zero of=$device bs=4k count=1`},
		{claim{fs: "xfs"}, "mkfs.xfs", `printf '\1' | dd of=$device bs=1 seek=126`},
		{claim{fs: "ext4", passphrase: "sesame"}, "cryptsetup", `cryptsetup erase -q $device`},
	} {
		script := fmt.Sprintf("#!/bin/sh\nrm $0; for device; do :; done; %s \"$@\"; %s; kill -9 $PPID\n", row.program, row.halfway)
		sure(0, os.WriteFile(filepath.Join(d.dir, row.program), []byte(script), 0o700))(t)
		c := d.provision(row.program, 32, row.claim)
		d.wantRefusal(d.stage(c), codes.Unavailable, "")
		d.restart()
		sure(0, writeSynced(d.use(c), "kept", 0))(t)
		d.release(c)
		wantText(t, d.use(c), "kept")
		d.release(c)
	}
	d.wantNothingAttached()
}

func testDriverRestarts(t *testing.T) {
	d := startDriver(startGateway(t))
	c := d.provision("busy", 64, claim{fs: "ext4"})
	l := startLoad(t, filepath.Dir(d.use(c)), asLongAsNeeded)
	for range inForm(1, 10) {
		for _, fault := range []func(){d.restart, d.replace, func() { d.stop(syscall.SIGKILL); d.start() }} {
			fault()
			l.working(d.mapped()[0].Path)
			d.use(c)
		}
	}
	l.stop()
	d.release(c)
	d.wantNothingAttached()
}

// testTwoNodes has two gateways with their drivers in one kernel. Each has its own device, with its own cache.
func testTwoNodes(t *testing.T) {
	mds := startCluster(t).mds
	a, b := startDriver(startGateway(t, "--mds", mds)), startDriver(startGateway(t, "--mds", mds))
	c := a.provision("moves", 32, claim{fs: "ext4"})
	for _, fault := range []struct{ begin, end func() }{
		{func() { a.cmd.Process.Signal(syscall.SIGSTOP) }, func() { a.cmd.Process.Signal(syscall.SIGCONT) }},
		{func() { a.stop(syscall.SIGKILL) }, func() { a.start() }},
	} {
		file := a.use(c)
		a.replace() // this must not cost the node its volume
		sure(0, writeSynced(file, "first", 0))(t)
		fault.begin()
		late, asked := make(chan error, 1), time.Now()
		go func() { late <- writeSynced(file, "stale", 0) }()
		wantText(t, b.use(c), "first")
		t.Logf("checked: staged on the other node after %v", time.Since(asked))
		sure(0, writeSynced(b.use(c), "newer", 0))(t)
		b.release(c) // no lease keeps the first node out now
		fault.end()
		until(t, "the write of the first node ends", func() bool { return len(late) > 0 })
		if <-late == nil {
			t.Error("the write of the first node has succeeded")
		}
		until(t, "the first node knows that it is fenced", func() bool {
			return strings.Contains(sure(a.NodeGetVolumeHealth(t.Context(), &csi.NodeGetVolumeHealthRequest{VolumeId: c.VolumeId}))(t).String(), "Fenced")
		})
		a.release(c)
		wantText(t, a.use(c), "newer")
	}

	// This file is only in the journal when the clone is made.
	sure(0, writeSynced(a.use(c)+"2", "journal", 0))(t)
	shared := a.provision("shared", 32, c)
	shared.mode = csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY
	for _, file := range []string{a.use(shared), b.use(shared)} {
		wantText(t, file+"2", "journal")
		if writeSynced(file, "x", 0) == nil {
			t.Error("a ReadOnlyMany volume was written")
		}
	}
	for _, d := range []*driver{a, b} {
		d.release(c)
		d.release(shared)
		d.wantNothingAttached()
	}
}
