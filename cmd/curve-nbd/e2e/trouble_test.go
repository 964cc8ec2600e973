//go:build !quick

package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/testkit/need"
)

const mib = 1 << 20

// loopDisk is a disk with a file system of its own.
type loopDisk struct {
	t      *testing.T
	device string
	dir    string // where it is mounted
}

func newLoopDisk(t *testing.T, size int64) *loopDisk {
	t.Helper()
	need.LoopDevices(t)
	need.Tools(t, "losetup", "mkfs.ext4", "e2fsck")
	image := filepath.Join(t.TempDir(), "image")
	must(t, errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, size)))
	out, err := exec.Command("losetup", "--show", "--find", image).CombinedOutput()
	if err != nil {
		need.Missing(t, "no loop device: %v: %s", err, out)
	}
	d := &loopDisk{t: t, device: strings.TrimSpace(string(out)), dir: t.TempDir()}
	t.Cleanup(func() { d.run("losetup", "--detach", d.device) })
	d.run("mkfs.ext4", "-q", "-m", "0", d.device)
	d.mount(0)
	t.Cleanup(d.unmount)
	return d
}

func (d *loopDisk) run(name string, args ...string) {
	d.t.Helper()
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		d.t.Errorf("%s %s: %v: %s", name, strings.Join(args, " "), err, out)
	}
}

func (d *loopDisk) mount(flags uintptr) {
	d.t.Helper()
	must(d.t, syscall.Mount(d.device, d.dir, "ext4", flags, "errors=remount-ro"))
}

func (d *loopDisk) unmount() {
	if err := syscall.Unmount(d.dir, 0); err != nil {
		d.t.Errorf("unmount: %v", err)
	}
}

// fail makes the kernel find an error in the file system, which turns read-only.
func (d *loopDisk) fail() {
	d.t.Helper()
	must(d.t, os.WriteFile("/sys/fs/ext4/"+filepath.Base(d.device)+"/trigger_fs_error", []byte("1"), 0))
}

func (g *gateway) get(path string) (status int, body string) {
	g.t.Helper()
	answer, err := http.Get("http://" + g.address("http") + path)
	must(g.t, err)
	defer answer.Body.Close()
	b, err := io.ReadAll(answer.Body)
	must(g.t, err)
	return answer.StatusCode, string(b)
}

// wantDegraded wants everything that an operator may look at to say so.
func (g *gateway) wantDegraded(says string) {
	g.t.Helper()
	for _, command := range []string{"health", "status"} {
		if o := g.cli(command); o.code != exitDegraded || !strings.Contains(o.stdout, says) {
			g.t.Errorf("%s: exit code %d, want %d and %q: %s", command, o.code, exitDegraded, says, o.stdout)
		}
	}
	// A restart would mend nothing.
	if status, body := g.get("/healthz"); status != http.StatusOK || !strings.HasPrefix(body, "degraded: ") || !strings.Contains(body, says) {
		g.t.Errorf("/healthz: status %d, %q, want 200 and %q", status, body, says)
	}
	if _, body := g.get("/metrics"); strings.Contains(body, "\ncurve_gateway_troubles 0\n") {
		g.t.Error("metrics say that nothing is wrong")
	}
}

func wantOutcome(t *testing.T, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s: %v, want %v", what, got, want)
	}
}

func TestFullDiskIsToldAndCanBeEmptied(t *testing.T) {
	t.Parallel()
	d := newLoopDisk(t, 96*mib)
	g := serve(t, nil, "--data-dir", filepath.Join(d.dir, "data"), "--nbd-listen", "tcp:127.0.0.1:0",
		"--iscsi-listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0")
	g.must("volume", "create", "old", "--size", "1G")
	g.must("volume", "create", "new", "--size", "1G", "--block-size", "512")
	g.must("target", "create", vm1)
	g.must("lun", "add", vm1, "new")
	g.must("acl", "add", vm1, "any")
	ctx, data := context.Background(), bytes.Repeat([]byte{7}, mib)
	old, conn := g.open("old"), g.open("new")
	for off := range uint64(16) {
		wantOutcome(t, "write while there is space", old.Write(ctx, data, off*mib, 0), nil)
	}
	written, failed := uint64(0), 0 // of 1 MiB each
	for off := range uint64(200) {
		switch err := conn.Write(ctx, data, off*mib, 0); {
		case err == nil:
			written = off + 1
		case errors.Is(err, backend.ErrNoSpace):
			failed++
		default:
			t.Fatal(err)
		}
	}
	if failed == 0 || written < 32 {
		t.Fatalf("%d writes of 1 MiB succeeded, %d failed: the disk has 96 MiB", written, failed)
	}
	if n := strings.Count(g.said(), `msg="requests fail"`); n != 1 {
		t.Errorf("%d lines in the log for %d failed writes, want 1", n, failed)
	}
	g.awaitLog("disk full")
	g.wantDegraded("disk full")
	for off := uint64(300 * mib); conn.Write(ctx, data[:4096], off, 0) == nil; {
		off += 4096 // what is left, too
	}
	initiator := g.login(t, "iqn.2026-11.io.curve:host")
	if r := initiator.do(write10(900*mib), make([]byte, 512), 0); r.status != scsiCheckCondition || r.sense[2]&0xf != 7 {
		t.Errorf("iSCSI: a write of a new block ends with status %#x, sense % x, want DATA PROTECT", r.status, r.sense)
	}
	counted := fmt.Sprintf("\ncurve_volume_failures_total{cause=\"no-space\",volume=\"new\"} %d\n", failed+2) // the last block, and the initiator's
	g.eventually("failures of both protocols are not counted", func() bool {
		_, body := g.get("/metrics")
		return strings.Contains(body, counted)
	})

	// Nobody is stuck.
	for off := range uint64(32) {
		wantOutcome(t, "overwrite", conn.Write(ctx, data, off*mib, 0), nil)
	}
	wantOutcome(t, "flush", conn.Flush(ctx), nil)
	wantOutcome(t, "trim", conn.Trim(ctx, 0, 8*mib, client.FlagFUA), nil)
	wantOutcome(t, "write after trim", conn.Write(ctx, data, 500*mib, 0), nil)
	must(t, old.Disconnect(ctx))
	g.eventually("the volume cannot be removed", func() bool { return g.cli("volume", "rm", "old", "--purge").code == 0 })
	for off := range uint64(12) {
		wantOutcome(t, "write after purge", conn.Write(ctx, data, (501+off)*mib, 0), nil)
	}
	g.eventually("the gateway does not become healthy", func() bool { return g.cli("health").code == 0 })
	g.awaitLog("requests fail no more")
}

func TestDiskThatTurnsReadOnlyIsToldAndRead(t *testing.T) {
	t.Parallel()
	d := newLoopDisk(t, 64*mib)
	args := []string{"--data-dir", filepath.Join(d.dir, "data"), "--nbd-listen", "tcp:127.0.0.1:0", "--http-listen", "127.0.0.1:0"}
	g := serve(t, nil, args...)
	g.must("volume", "create", "open", "--size", "64M")
	g.must("volume", "create", "closed", "--size", "64M")
	ctx, data := context.Background(), bytes.Repeat([]byte{7}, mib)
	before := g.open("open")
	wantOutcome(t, "write", before.Write(ctx, data, 0, client.FlagFUA), nil)
	d.fail()
	for _, volume := range []string{"open", "closed"} {
		conn := g.open(volume)
		if conn.Export().Flags&client.ReadOnly == 0 {
			t.Errorf("volume %s: the client is not told that it is read-only", volume)
		}
		wantOutcome(t, "read", conn.Read(ctx, make([]byte, mib), 0, 0), nil)
	}
	for _, off := range []uint64{0, 2 * mib, 32 * mib} {
		wantOutcome(t, "write", before.Write(ctx, data, off, 0), backend.ErrReadOnly)
	}
	wantOutcome(t, "flush of what was flushed", before.Flush(ctx), nil)
	got := make([]byte, mib)
	if err := before.Read(ctx, got, 0, 0); err != nil || !bytes.Equal(got, data) {
		t.Errorf("read: %v, content as written: %v", err, bytes.Equal(got, data))
	}
	g.wantDegraded("read-only")
	g.stop()

	// Mended and mounted again, it is as ever.
	d.unmount()
	_ = exec.Command("e2fsck", "-y", d.device).Run() // 1 for what it has mended
	d.mount(0)
	g = serve(t, nil, args...)
	after := g.open("open")
	wantOutcome(t, "write after all", after.Write(ctx, data, 2*mib, client.FlagFUA), nil)
	if err := after.Read(ctx, got, 0, 0); err != nil || !bytes.Equal(got, data) {
		t.Errorf("read: %v, content as written: %v", err, bytes.Equal(got, data))
	}
}

// TestReadOnlyDiskIsServed rescues data of a gateway that was killed.
func TestReadOnlyDiskIsServed(t *testing.T) {
	t.Parallel()
	d := newLoopDisk(t, 64*mib)
	dataDir := filepath.Join(d.dir, "data")
	g := serve(t, nil, "--data-dir", dataDir, "--nbd-listen", "tcp:127.0.0.1:0")
	g.must("volume", "create", "disk", "--size", "64M", "--block-size", "512")
	g.must("target", "create", vm1)
	g.must("lun", "add", vm1, "disk")
	g.must("acl", "add", vm1, "any")
	ctx, data := context.Background(), bytes.Repeat([]byte{7}, mib)
	wantOutcome(t, "write", g.open("disk").Write(ctx, data, 0, 0), nil)
	g.signal(syscall.SIGKILL)
	g.wait()
	d.unmount()
	d.mount(syscall.MS_RDONLY)
	for _, c := range []struct {
		name   string
		flags  []string
		health int
	}{{"asked for", []string{"--read-only"}, 0}, {"found out", nil, exitDegraded}} {
		t.Run(c.name, func(t *testing.T) {
			control := "unix:" + filepath.Join(socketDir(t), "control.sock")
			g := launch(t, nil, append([]string{"serve", "--control", control, "--data-dir", dataDir,
				"--nbd-listen", "tcp:127.0.0.1:0", "--iscsi-listen", "127.0.0.1:0"}, c.flags...)...)
			g.control = control
			conn, got := g.open("disk"), make([]byte, mib)
			if err := conn.Read(ctx, got, 0, 0); err != nil || !bytes.Equal(got, data) {
				t.Errorf("read: %v, content as written: %v", err, bytes.Equal(got, data))
			}
			if conn.Export().Flags&client.ReadOnly == 0 {
				t.Error("the client is not told that it is read-only")
			}
			wantOutcome(t, "write", conn.Write(ctx, data, 0, 0), backend.ErrReadOnly)
			initiator := g.login(t, "iqn.2026-11.io.curve:host")
			if r := initiator.do(read10(0), nil, 512); r.status != 0 || !bytes.Equal(r.data, data[:512]) {
				t.Errorf("read over iSCSI: status %#x, sense % x", r.status, r.sense)
			}
			g.eventually("its health is not as expected", func() bool { return g.cli("health").code == c.health })
			if o := g.cli("status"); !strings.Contains(o.stdout, "read-only") {
				t.Errorf("status does not say that it is read-only: %s", o.stdout)
			}
			if o := g.cli("volume", "create", "more", "--size", "1M"); o.code != exitFailure || !strings.Contains(o.stderr, "read-only") {
				t.Errorf("volume create: exit code %d: %s", o.code, o.stderr)
			}
			g.stop()
		})
	}
}

func TestExportMakesNoSnapshotThatItsWritersHaveNoRoomFor(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--data-dir", smallDisk(t), "--nbd-listen", "unix:"+socketDir(t)+"/nbd.sock")
	g.must("volume", "create", "v", "1G")
	writer := marked{g.open("v"), t}
	writer.write(0, 1)
	image := t.TempDir() + "/v.raw"
	wantExit(t, g.cli("volume", "export", "v", image), exitBusy, "too full for a snapshot")
	must(t, writer.Disconnect(t.Context()))
	g.must("volume", "export", "v", image)
}
