package e2e

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/testkit/curvetest"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// deployedCurveUser is a user of the real cluster, or else of a test server as v1.2.6. Its settings name the
// snapshot server.
func deployedCurveUser(t *testing.T) curveUser { return curveUserWithSnapshots(t, "1.2.6") }

func curveUserWithSnapshots(t *testing.T, fakeRelease string) curveUser {
	addresses, snapshots := curvetest.Real(), curvetest.RealSnapshotServer()
	if len(addresses) == 0 {
		fake := curvetest.Start(t, curvetest.Options{Release: fakeRelease, SnapshotTime: time.Millisecond})
		addresses, snapshots = fake.MDS(), fake.SnapshotServer()
	}
	mds := strings.Join(addresses, ",")
	return curveUser{t: t, name: "u" + rand.Text()[:8], mds: mds, conf: writeSecret(t, "mds.listen.addr="+mds+"\nsnapshotCloneAddr="+snapshots)}
}

func TestCurveBSImportKeepsItsHolesWhenEachChunkIsWritten(t *testing.T) {
	t.Parallel()
	const chunk = 16 << 20
	u := deployedCurveUser(t)
	g, v := u.serve(), u.name+"/v"
	image := writeImage(t, chunk+5000, stretch{512, 5000})
	g.must("volume", "import", image, v, "--format", "raw")
	must(t, os.Truncate(image, 2*chunk))
	want, err := os.ReadFile(image)
	must(t, err)
	conn, got := g.open(v), make([]byte, chunk)
	for off := 0; off < len(want); off += chunk {
		copy(want[off+chunk/2:], "new")
		must(t, conn.Write(t.Context(), []byte("new"), uint64(off+chunk/2), 0))
		if err := conn.Read(t.Context(), got, uint64(off), 0); err != nil || !bytes.Equal(got, want[off:off+chunk]) {
			t.Errorf("the chunk at %d has other data, %v", off, err)
		}
	}

	dirty := mustJSON[api.Status](g, "status").CurveBS.DirtyHoles
	for conn, zeros := range map[*client.Conn]bool{conn: !dirty, u.serve("--read-only").open(v): true} {
		hole, err := conn.BlockStatus(t.Context(), 2*chunk, chunk, 0)
		must(t, err)
		if hole[0].Flags&client.StateHole == 0 || (hole[0].Flags&client.StateZero != 0) != zeros {
			t.Errorf("a hole is %+v, want zeros to be %v", hole, zeros)
		}
	}
	must(t, conn.Disconnect(t.Context()))
	g.open(v) // keeps the export and its counters listed
	before := mustJSON[api.Status](g, "status").Exports[0].ReadBytes
	g.must("volume", "export", v, filepath.Join(t.TempDir(), "back.raw"))
	if read := mustJSON[api.Status](g, "status").Exports[0].ReadBytes - before; read > 3*chunk {
		t.Errorf("an export of two chunks has read %d bytes", read)
	}
}

var _ = tier.Add(TestCurveBSExportIsOneMomentOrRefused, tier.Quick)

func TestCurveBSExportIsOneMomentOrRefused(t *testing.T) {
	t.Parallel()
	u := newCurveUser(t)
	g, v, file := u.serve(), u.name+"/v", filepath.Join(t.TempDir(), "v.raw")
	g.must("volume", "create", v, "--size", "10G")
	theirs := curvetest.Tools{T: t, MDS: strings.Split(u.mds, ",")}.Open("/" + v)
	theirs.Put(0, 1)
	g.must("volume", "snapshot", "create", v+"@only")
	g.must("volume", "export", v, file+".idle")
	theirs.Refresh()
	theirs.Close()

	// The client is in no list, as one that comes and goes within a second.
	var done atomic.Bool
	var writing sync.WaitGroup
	writing.Go(func() {
		for n := int64(1); !done.Load(); n++ {
			theirs.Put(n%4096*4096, byte(n/4096+2))
		}
	})
	defer writing.Wait()
	defer done.Store(true)
	wantExit(t, g.cli("volume", "export", v, file), 4, "was changed during the copy")
}

var _ = tier.Add(TestCurveBSOverwriteAndCopyStayThin, tier.Quick)

func TestCurveBSOverwriteAndCopyStayThin(t *testing.T) {
	t.Parallel()
	const chunk = 16 << 20
	u := deployedCurveUser(t)
	g, v := u.serve(), u.name+"/v"
	if !mustJSON[api.Status](g, "status").CurveBS.DirtyHoles {
		t.Skip("this release needs no zeros to be written")
	}
	g.must("volume", "create", v, "--size", "10G")
	conn := g.open(v)
	must(t, conn.Write(t.Context(), []byte("old"), 4*chunk, 0))
	must(t, conn.Disconnect(t.Context()))
	g.must("volume", "import", "--overwrite", writeImage(t, chunk+4096, stretch{512, 5000}), v)
	g.must("volume", "copy", v, v+"2")
	for _, name := range []string{v, v + "2"} {
		conn, got := g.open(name), make([]byte, 3)
		if err := conn.Read(t.Context(), got, 4*chunk, 0); err != nil || string(got) != "\x00\x00\x00" {
			t.Errorf("%s has %q beyond the image, %v", name, got, err)
		}
		extents, err := conn.BlockStatus(t.Context(), 0, 1<<30, 0)
		must(t, err)
		var stored uint64
		for _, e := range extents {
			if e.Flags&client.StateHole == 0 {
				stored += e.Length
			}
		}
		if stored != 3*chunk {
			t.Errorf("%s has the extents %+v, want the image's two chunks and the old one", name, extents)
		}
	}
}

var _ = tier.Add(TestCurveBSVolumeThatCannotBeServedCostsOnlyItself, tier.Quick)

func TestCurveBSVolumeThatCannotBeServedCostsOnlyItself(t *testing.T) {
	t.Parallel()
	mds := curvetest.Start(t, curvetest.Options{Release: "1.2.6"}).MDS()
	curvetest.Tools{T: t, MDS: mds}.CreateStriped("/wide", 128)
	g := serve(t, nil, "--curve-mds", mds[0], "--curve-user", "root", "--curve-password-file", writeSecret(t, curvetest.RootPassword), "--data-dir", t.TempDir())
	g.must("volume", "import", writeImage(t, 1<<20, stretch{0, 512}), "other")
	if all := mustJSON[[]volumeJSON](g, "volume", "list"); len(all) != 2 {
		t.Errorf("the list is %+v", all)
	}
	wantExit(t, g.cli("volume", "export", "wide", filepath.Join(t.TempDir(), "wide.raw")), 4, "stripe count 128")
	wantExit(t, g.cli("volume", "info", "wide"), 0, "stripe count 128")
	wantExit(t, g.cli("volume", "rm", "wide"), 0, "` brings it back")
	if bin := g.must("volume", "recycled"); !strings.Contains(bin, "wide") {
		t.Errorf("the recycle bin is %s", bin)
	}
	g.must("volume", "recover", "wide")
	owner := serve(t, nil, "--curve-mds", mds[0], "--curve-user", "alice", "--data-dir", t.TempDir())
	owner.must("volume", "create", "own", "--size", "10G")
	wantExit(t, owner.cli("volume", "rm", "own"), 0, "only root can bring it back")
}

func TestCurveBSSnapshotCommands(t *testing.T) {
	t.Parallel()
	u := deployedCurveUser(t)
	g, v := u.serve(), u.name+"/v"
	g.must("volume", "create", v, "--size", "10G")
	g.must("volume", "snapshot", "create", v+"@a")
	wantExit(t, g.cli("volume", "snapshot", "create", v+"@a"), 5, "another name")
	wantExit(t, g.cli("volume", "snapshot", "create", v+"@b", "--freeze"), 2, "leave --freeze out")
	wantExit(t, g.cli("volume", "snapshot", "create", v+"@b", v+"2@b"), 1, "one at a time")
	if clone := mustJSON[api.Volume](g, "volume", "clone", v+"@a", v+"2"); clone.Source != v+"@a" {
		t.Errorf("the clone is %+v", clone)
	}
	wantExit(t, g.cli("volume", "snapshot", "rm", v+"@a"), 4, "volume flatten")
	g.must("volume", "flatten", v+"2")
	const iqn = "iqn.2026-11.io.curve:vm"
	g.must("target", "create", iqn)
	g.must("lun", "add", iqn, v)
	wantExit(t, g.cli("volume", "snapshot", "rollback", v+"@a"), 4, iqn)
	g.must("lun", "rm", iqn, "0")
	g.must("volume", "snapshot", "rollback", v+"@a")
	g.must("volume", "snapshot", "rm", v+"@a")
	if left := mustJSON[[]api.Volume](g, "volume", "snapshot", "list", v); len(left) != 1 || !strings.Contains(left[0].Name, "@before-rollback") {
		t.Errorf("the snapshots are %+v", left)
	}
	wantExit(t, u.serve("--curve-snapshot-server", freeAddress(t)).cli("volume", "snapshot", "create", v+"@c"), 6, "start it")
}

func TestCurveBSRollbackKeepsTheGrants(t *testing.T) {
	t.Parallel()
	need.Tools(t, "nbdinfo")
	u, certificate := curveUserWithSnapshots(t, "2.8"), t.TempDir()
	g, v := u.serve("--nbd-tls", "require"), u.name+"/v"
	g.mustAll("volume create "+v+" 10G", "cert client vm --to "+certificate, "volume allow "+v+" --client vm", "vhost add "+v)
	want := func(granted bool) {
		t.Helper()
		uri := "nbds+unix:///" + v + "?tls-hostname=localhost&tls-certificates=" + certificate + "&socket=" + g.unixExport(v).Address
		o, rules, sockets := runTool(t, "nbdinfo", "--size", uri), g.must("volume", "allowed"), g.cli("vhost", "list")
		if (o.code == 0) != granted || strings.Contains(rules, "removed") == granted || strings.Contains(sockets.stdout+sockets.stderr, "is gone") == granted {
			t.Errorf("want the grants: %v\n%s%s%s%s", granted, o.stderr, rules, sockets.stdout, sockets.stderr)
		}
	}
	g.mustAll("volume snapshot create "+v+"@a", "volume snapshot rollback --discard "+v+"@a", "volume snapshot rm "+v+"@a", "vhost add "+v)
	want(true)
	g.eventually("the volume stays open", func() bool { return g.cli("volume", "rm", v).code == 0 })
	g.must("volume", "create", v, "10G")
	want(false)
}

func TestCurveBSPromisesNoRecoveryOfALazyClone(t *testing.T) {
	t.Parallel()
	u := curveUserWithSnapshots(t, "2.8")
	g, v, clone := u.serve(), u.name+"/v", u.name+"/c"
	g.must("volume", "create", v, "--size", "10G")
	g.must("volume", "clone", v, clone)
	wantExit(t, g.cli("volume", "rm", clone), 0, "cannot bring it back")
}

func TestCurveBSTaskIsLeftToItsOwnUser(t *testing.T) {
	t.Parallel()
	fake, dir := curvetest.Start(t, curvetest.Options{SnapshotTime: time.Millisecond}), t.TempDir()
	as := func(user string) *gateway {
		return serve(t, nil, "--curve-mds", fake.MDS()[0], "--curve-snapshot-server", fake.SnapshotServer(), "--curve-user", user, "--data-dir", dir)
	}
	g := as("alice")
	g.must("volume", "create", "v", "--size", "10G")
	g.must("volume", "snapshot", "create", "v@s")
	started := mustJSON[api.Task](g, "volume", "snapshot", "rollback", "v@s", "--detach")
	g.stop()
	g = as("carol")
	g.must("volume", "create", "w", "--size", "10G")
	g.must("volume", "snapshot", "create", "w@s") // so this gateway has looked at all tasks
	g.stop()
	as("alice").must("task", "wait", started.ID)
}

var _ = tier.Add(TestCSISnapshotsAndClonesOnCurveBS, tier.Quick)

func TestCSISnapshotsAndClonesOnCurveBS(t *testing.T) {
	t.Parallel()
	u := deployedCurveUser(t)
	g, ctx := u.serve(), t.Context()
	c := csi.NewControllerClient(g.startCSI("--directory", u.name))
	// Kubernetes repeats a call whose work goes on.
	repeat := func(call func() error) {
		t.Helper()
		err := call()
		for late := time.Now().Add(2 * time.Minute); slices.Contains([]codes.Code{codes.Aborted, codes.DeadlineExceeded, codes.Unavailable}, status.Code(err)) && time.Now().Before(late); err = call() {
			time.Sleep(time.Second)
		}
		must(t, cmp.Or(err, call()))
	}
	made, err := c.CreateVolume(ctx, claimOf("source", 1<<30))
	must(t, err)
	source, snapshot := made.Volume.VolumeId, ""
	conn := g.open(source)
	must(t, conn.Write(ctx, []byte("data"), 0, 0))
	must(t, conn.Disconnect(ctx))
	repeat(func() error {
		made, err := c.CreateSnapshot(ctx, &csi.CreateSnapshotRequest{Name: "s", SourceVolumeId: source})
		snapshot = made.GetSnapshot().GetSnapshotId()
		return err
	})
	for i, from := range []string{source, snapshot} {
		claim := claimOf(fmt.Sprint("copy", i), []int64{1 << 30, 11e9}[i])
		claim.VolumeContentSource = contentOf(from)
		repeat(func() error { made, err = c.CreateVolume(ctx, claim); return err })
		got := make([]byte, 4)
		if err := g.open(made.Volume.VolumeId).Read(ctx, got, 0, 0); err != nil || string(got) != "data" || made.Volume.CapacityBytes != int64(10+i)<<30 {
			t.Errorf("%v has %q, %v", made, got, err)
		}
		repeat(func() error { _, err := c.DeleteVolume(ctx, &csi.DeleteVolumeRequest{VolumeId: source}); return err })
	}
	repeat(func() error {
		_, err := c.DeleteSnapshot(ctx, &csi.DeleteSnapshotRequest{SnapshotId: snapshot})
		return err
	})
	if left := mustJSON[[]api.Volume](g, "volume", "snapshot", "list"); len(left) > 0 {
		t.Errorf("snapshots are left: %+v", left)
	}
}
