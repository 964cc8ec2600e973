//go:build !quick

package e2e

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/testkit/need"
)

const movedSize = 4 << 30

// oldStore is where a file system moves from.
type oldStore struct {
	export client.Target
	// move is the command that makes the volume "new".
	move          []string
	kill, restart func()
}

func TestFileSystemMovesInFromQemuNBD(t *testing.T) {
	image, socket := writeImage(t, movedSize), socketDir(t)+"/s"
	server := qemuNBD(t, image, socket, "--persistent")
	moveFileSystem(t, oldStore{
		export:  client.Target{Network: "unix", Address: socket},
		move:    []string{"volume", "import", "--lazy", "nbd+unix:///?socket=" + socket, "new"},
		kill:    server.killAndWait,
		restart: func() { qemuNBD(t, image, socket, "--persistent") },
	})
}

// The cluster is the real one that CURVEBS_MDS names, or else the fake. Its smallest volume is larger than the file
// system.
func TestFileSystemMovesInFromCurveBS(t *testing.T) {
	u := newCurveUser(t)
	g, name := u.serve(), u.name+"/old"
	g.must("volume", "create", name, "--size", "10G")
	moveFileSystem(t, oldStore{
		export:  g.unixExport(name),
		move:    []string{"volume", "copy", "--lazy", name, "new", "--from", g.control},
		kill:    g.killAndWait,
		restart: func() { g = g.serveAgain() },
	})
	g.removeWhenClosed(name)
}

// moveFileSystem moves ext4 to a cluster under verified load, and kills the servers of both sides meanwhile. It
// measures time and needs 6 GiB, so its tests are not parallel.
func moveFileSystem(t *testing.T, old oldStore) {
	need.LoopDevices(t)
	need.Tools(t, "losetup", "mkfs.ext4", "e2fsck", "fio", "nbdfuse")
	g, model, dir := clusterUp(t, "--copysets", "3").serve("--owner", "gateway"), writeImage(t, movedSize), t.TempDir()
	fio := func(jobs string) []string {
		return strings.Fields("--direct=1 --verify=crc32c --verify_fatal=1 --verify_state_save=0 --directory=" + dir + " " + jobs)
	}
	const oldFile = "--name=old --size=960m --bs=1m --rw=write "
	unmount := mountMirrored(t, old.export, "", dir, "rw")
	tool(t, "", "fio", fio("--do_verify=0 "+oldFile+"--name=rewritten --size=64m --bs=1m --rw=write")...)
	unmount()
	// The model begins as a copy, because CurveBS may have old data where nothing was written.
	copyExport(t, old.export, model)
	before := checksumOfFile(t, model)
	unmount = mountMirrored(t, old.export, model, dir, "ro")

	began := time.Now()
	unmount()
	id := mustJSON[api.Task](g, old.move...).ID
	unmount = mountMirrored(t, g.unixExport("new"), model, dir, "rw")
	downtime := time.Since(began)

	load := start(t, exec.Command("fio", fio(oldFile+"--verify_only "+
		"--name=rewritten --size=64m --bsrange=512-128k --rw=randwrite --name=new --size=16m --bs=4k --rw=randwrite")...))
	load.awaitFile(filepath.Join(dir, "new.0.0"))
	g.killAndWait()
	g = g.serveAgain()
	g.awaitLog("export opened")
	old.kill()
	if !g.isImporting("new") {
		t.Error("the import was done before the kills")
	} else {
		g.awaitLog("an import waits for its source")
	}
	old.restart()
	g.must("task", "wait", id)
	t.Logf("unmounted for %v, copied after %v", downtime, time.Since(began))
	if code := load.wait(); code != 0 || downtime >= 10*time.Second {
		t.Errorf("fio exits with %d, after a downtime of %v", code, downtime)
	}
	unmount()

	if checksumOfExport(t, old.export) != before {
		t.Error("the source has changed")
	}
	if g.isImporting("new") || checksumOfExport(t, g.unixExport("new")) != checksumOfFile(t, model) {
		t.Error("the volume differs from the model, or still needs its source")
	}
	tool(t, "", "e2fsck", "-fn", model)
}

// mountMirrored mounts an export without the kernel's nbd driver, through QEMU, nbdfuse and a loop device. QEMU waits for
// a server that restarts, sends every write to the model too, and fails a read in which the two differ. Without
// a model, it formats the export first.
func mountMirrored(t *testing.T, export client.Target, model, dir, options string) (unmount func()) {
	socket, fuseDir := socketDir(t)+"/s", t.TempDir()
	both := "raw,node-name=both,file=disk"
	if model != "" {
		both = "quorum,node-name=both,vote-threshold=2,children.0=disk,children.1.driver=file,children.1.filename=" + model
	}
	daemon := startQemu(t, "qemu-storage-daemon", "--pidfile",
		"--blockdev", fmt.Sprintf("nbd,node-name=export,server.type=unix,server.path=%s,export=%s,reconnect-delay=60", export.Address, export.Export),
		"--blockdev", fmt.Sprint("raw,node-name=disk,file=export,size=", movedSize),
		"--blockdev", both,
		"--nbd-server", "addr.type=unix,addr.path="+socket, "--export", "nbd,id=both,node-name=both,name=,writable=on")
	fuse, file := start(t, exec.Command("nbdfuse", fuseDir, "--unix", socket)), filepath.Join(fuseDir, "nbd")
	fuse.awaitFile(file)
	var device string
	unmount = sync.OnceFunc(func() {
		if device != "" {
			runTool(t, "umount", "--lazy", dir) // After a failure, fio's jobs may still have files open.
			runTool(t, "losetup", "--detach", device)
		}
		runTool(t, "umount", "--lazy", fuseDir)
		fuse.wait()
		daemon.stop()
	})
	t.Cleanup(unmount)
	device = strings.TrimSpace(tool(t, "", "losetup", "--show", "--find", "--direct-io=on", file))
	if model == "" {
		tool(t, "", "mkfs.ext4", "-q", "-E", "nodiscard", device)
	}
	tool(t, "", "mount", "-t", "ext4", "-o", options, device, dir)
	return unmount
}

func checksumOfFile(t *testing.T, path string) uint32 {
	f, err := os.Open(path)
	must(t, err)
	defer f.Close()
	sum := crc32.NewIEEE()
	_, err = io.Copy(sum, f)
	must(t, err)
	return sum.Sum32()
}

func checksumOfExport(t *testing.T, export client.Target) (sum uint32) {
	readExport(t, export, func(piece []byte, _ int64) { sum = crc32.Update(sum, crc32.IEEETable, piece) })
	return sum
}

func copyExport(t *testing.T, export client.Target, sparseFile string) {
	f, err := os.OpenFile(sparseFile, os.O_WRONLY, 0)
	must(t, err)
	defer f.Close()
	readExport(t, export, func(piece []byte, off int64) {
		if bytes.Count(piece, []byte{0}) < len(piece) {
			_, err := f.WriteAt(piece, off)
			must(t, err)
		}
	})
}

// readExport reads every byte of the file system, whatever block status says.
func readExport(t *testing.T, export client.Target, use func(piece []byte, off int64)) {
	conn, err := client.Open(t.Context(), export, client.Options{})
	must(t, err)
	defer conn.Close()
	piece := make([]byte, 4<<20)
	for off := uint64(0); off < movedSize; off += uint64(len(piece)) {
		must(t, conn.Read(t.Context(), piece, off, 0))
		use(piece, int64(off))
	}
}
