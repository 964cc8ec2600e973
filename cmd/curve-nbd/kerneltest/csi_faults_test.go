package kerneltest

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
)

func (d *driver) health(c claim) string {
	return sure(d.NodeGetVolumeHealth(d.t.Context(), &csi.NodeGetVolumeHealthRequest{VolumeId: c.VolumeId, StagingTargetPath: d.path(c, "stage")}))(d.t).String()
}

// testReplacedPod harms a volume while another container has a copy of its mount, and then only replaces the pod.
// The driver restarts after the stage, and a publish has no passphrase.
func testReplacedPod(t *testing.T) {
	must(t, "modprobe", "-a", "dm-crypt", "xts", "ecb")
	d := startDriver(startGateway(t))
	shutDown := func(c claim) { must(t, "xfs_io", "-x", "-c", "shutdown", d.path(c, "pod")) }
	disconnect := func(c claim) {
		d.run("unmap", "--force", "--control-timeout", "2s", c.VolumeId)
		d.until("the device is gone", func() bool { return len(d.mapped()) == 0 })
	}
	for i, row := range []struct {
		claim
		harm   func(claim)
		reason string
	}{
		{claim{fs: "xfs"}, shutDown, "FileSystemStopped"}, {claim{fs: "ext4", passphrase: "sesame"}, shutDown, "FileSystemStopped"},
		{claim{fs: "ext4"}, disconnect, "Detached"}, {claim{fs: "ext4", passphrase: "sesame"}, disconnect, "Detached"},
	} {
		c := d.provision(fmt.Sprint("harmed-", i), 300, row.claim)
		file := d.use(c)
		sure(0, writeSynced(file, "kept", 0))(t)
		collector := exec.Command("unshare", "-m", "--propagation", "private", "sh", "-c", "echo; exec sleep 1000")
		started := sure(collector.StdoutPipe())(t)
		sure(0, collector.Start())(t)
		sure(started.Read(make([]byte, 1)))(t)

		d.restart()
		row.harm(c)
		if !strings.Contains(d.health(c), row.reason) {
			t.Errorf("%+v: the health is %s", c, d.health(c))
		}
		d.unpublish(c)
		sure(0, d.publish(c, "pod"))(t)
		wantText(t, file, "kept")
		sure(0, writeSynced(file, "more", 0))(t)
		d.release(c)
		d.wantNothingAttached()
		collector.Process.Kill()
		collector.Wait()
	}
}

func testSpaceComesBack(t *testing.T) {
	must(t, "modprobe", "-a", "dm-crypt", "xts", "ecb")
	d := startDriver(startGateway(t))
	empty := d.provision("empty", 50<<10, claim{fs: "ext4"})
	d.use(empty)
	if d.allocated(empty.VolumeId) > 16<<20 {
		t.Errorf("an empty ext4 of 50 GiB takes %d MiB", d.allocated(empty.VolumeId)>>20)
	}
	d.release(empty)
	for i, c := range []claim{{fs: "ext4"}, {fs: "xfs"}, {fs: "ext4", passphrase: "sesame", class: "allowDiscards"}} {
		c = d.provision(fmt.Sprint("thin-", i), 300, c)
		file := d.use(c)
		before := d.allocated(c.VolumeId)
		sure(0, writeSynced(file, strings.Repeat("x", 40<<20), 0))(t)
		if d.allocated(c.VolumeId) < before+40<<20 {
			t.Errorf("%+v: the file takes no space", c)
		}
		sure(0, os.Remove(file))(t)
		d.until("the space is back", func() bool { unix.Sync(); return d.allocated(c.VolumeId) < before+15<<20 })
		d.release(c)
	}
}

// testMigration moves a writer with O_DIRECT between two nodes, as KubeVirt does: the next node gets the volume while
// the writer still runs, and the former one gives it up afterwards. Now and then, a gateway restarts in between.
func testMigration(t *testing.T) {
	must(t, "modprobe", "-a", "dm-crypt", "xts", "ecb")
	mds := startCluster(t).mds
	from, to := startDriver(startGateway(t, "--mds", mds)), startDriver(startGateway(t, "--mds", mds))
	block := sure(unix.Mmap(-1, 0, 4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE))(t)
	defer unix.Munmap(block)
	write := func(f *os.File, n int) error {
		copy(block, bytes.Repeat([]byte{byte(n)}, len(block)))
		_, err := f.WriteAt(block, 0)
		return err
	}
	want := func(f *os.File, n int) {
		t.Helper()
		sure(f.ReadAt(block, 0))(t)
		if block[0] != byte(n) {
			t.Fatalf("read %d, want %d", block[0], byte(n))
		}
	}
	for passphrase, moves := range map[string]int{"": 20, "sesame": 2} {
		c := from.provision("vm"+passphrase, 32, claim{passphrase: passphrase, class: "migratable", mode: csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER})
		open := func(d *driver) *os.File { return sure(os.OpenFile(d.use(c), os.O_RDWR|unix.O_DIRECT, 0))(t) }
		source, longest := open(from), time.Duration(0)
		for i := range moves {
			target := open(to)
			if i == 3 {
				to.replace()
				from.replace()
			}
			for _, n := range []int{3 * i, 3*i + 1} {
				sure(0, write(source, n))(t)
				want(target, n)
			}
			if i == 5 { // its next gateway must not take the volume back
				from.stop(syscall.SIGKILL)
			}
			began := time.Now()
			sure(0, write(target, 3*i+2))(t)
			longest = max(longest, time.Since(began))
			if i == 5 {
				from.start()
			}
			if write(source, 255) == nil {
				t.Fatalf("move %d: the former node has written", i)
			}
			want(target, 3*i+2)
			source.Close()
			if i%2 == 0 { // otherwise the next pod comes before kubelet unstages
				from.release(c)
			} else {
				from.unpublish(c)
			}
			from, to, source = to, from, target
		}
		t.Logf("checked: %d moves, the longest first write took %v", moves, longest)
		source.Close()
		from.release(c)
		to.release(c)
	}

	from.create("plain", "8M")
	first, second := strings.TrimSpace(from.ok("map", "--standby", "plain")), strings.TrimSpace(to.ok("map", "--standby", "plain"))
	sure(0, writeSynced(first, "first", 0))(t)
	sure(0, writeSynced(second, "other", 0))(t)
	from.ok("unmap", "plain")
	to.ok("unmap", "plain")
	from.wantNothingAttached()
}

// testPrivateMounts starts a driver whose mounts stay in its own namespace, although all directories are there.
func testPrivateMounts(t *testing.T) {
	d := startDriver(startGateway(t))
	c := d.provision("data", 32, claim{fs: "ext4"})
	for _, setup := range []string{"true", "mount --make-rshared /"} {
		d.wrapper = []string{"unshare", "-m", "sh", "-ec", setup + `; exec "$@"`, "container"}
		d.restart()
		d.wantRefusal(d.stage(c), codes.FailedPrecondition, "do not propagate")
	}
	must(t, "sh", "-ec", `mkdir -p $0; mount -t tmpfs kubelet $0; mount --make-shared $0`, filepath.Dir(d.path(c, "stage")))
	d.wrapper = []string{"unshare", "-m", "--propagation", "unchanged"}
	d.restart()
	sure(0, d.stage(c))(t)
	must(t, "mountpoint", d.path(c, "stage"))
	d.release(c)
	must(t, "umount", filepath.Dir(d.path(c, "stage")))
}
