package e2e

import (
	"bytes"
	"crypto/rand"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/testkit/curvetest"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// curveUser is a user of a CurveBS cluster whom no other test knows.
type curveUser struct {
	t               *testing.T
	name, mds, conf string
}

func newCurveUser(t *testing.T) curveUser {
	mds := strings.Join(curvetest.MDS(t), ",")
	return curveUser{t: t, name: "u" + rand.Text()[:8], mds: mds, conf: writeSecret(t, "mds.listen.addr="+mds)}
}

func writeSecret(t *testing.T, line string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	must(t, os.WriteFile(path, []byte(line+"\n"), 0o600))
	return path
}

func (u curveUser) flags(dir string) []string {
	return []string{"--curve-conf", u.conf, "--curve-user", u.name, "--data-dir", dir}
}

func (u curveUser) serve(more ...string) *gateway {
	u.t.Helper()
	return serve(u.t, nil, append(u.flags(u.t.TempDir()), more...)...)
}

// skipOnThe12Line ends a test on a real cluster of CurveBS 1.2.x or 1.5. The fake of these tests is a later release.
func (g *gateway) skipOnThe12Line(why string) {
	if mustJSON[api.Status](g, "status").CurveBS.DirtyHoles {
		g.t.Skip(why)
	}
}

// wantExit checks the exit code of a command, and what it says on stderr.
func wantExit(t *testing.T, o outcome, code int, says string) {
	t.Helper()
	if o.code != code || !strings.Contains(o.stderr, says) {
		t.Errorf("exit code %d and %q, want %d and %q", o.code, o.stderr, code, says)
	}
}

func TestCurveBSFlagsThatCannotWork(t *testing.T) {
	t.Parallel()
	u, dir := newCurveUser(t), filepath.Join(t.TempDir(), "data")
	at := "--curve-mds " + u.mds + " --curve-user "
	for _, c := range []struct {
		flags string
		code  int
		says  string
	}{
		{"--curve-user a", 2, "--curve-mds or --curve-conf"},
		{"--curve-limits", 2, "--curve-mds or --curve-conf"},
		{"--curve-mds " + u.mds, 2, "give --curve-user"},
		{at + "a --curve-conf " + u.conf, 2, "give one"},
		{at + "a --memory", 2, "give one"},
		{at + "a --mds " + freeAddress(t), 2, "give one"},
		{at + "a --curve-force-take-over", 2, "give both"},
		{at + "root", 2, "--curve-password-file"},
		{at + "a --curve-password-file " + u.conf, 2, "no password"},
		{at + "root --curve-password-file " + writeSecret(t, "wrong"), 1, "password is right"},
		{"--curve-user a --curve-conf " + writeSecret(t, "a=b"), 2, "names no MDS"},
		{"--curve-user a --curve-mds no-port", 2, "HOST:PORT"},
		{"--curve-user a --curve-mds " + freeAddress(t), 6, "no MDS is there"},
	} {
		args := append([]string{"serve", "--data-dir", dir, "--control", "unix:" + socketDir(t) + "/c"}, strings.Fields(c.flags)...)
		wantExit(t, cli(t, nil, args...), c.code, c.says)
	}
	if _, err := os.Stat(dir); err == nil {
		t.Error("a gateway that did not start has made its data directory")
	}
}

func TestCurveBSOverNBD(t *testing.T) {
	t.Parallel()
	u := newCurveUser(t)
	g := u.serve()
	name := u.name + "/a b@c+\x1b[31m\n"
	g.must("volume", "create", name, "--size", "10G")
	conn := g.open(name)
	if f := conn.Export().Flags; f.Has(client.SendTrim) || f.Has(client.SendFastZero) || !f.Has(client.SendWriteZeroes) || f.Has(client.ReadOnly) {
		t.Errorf("transmission flags %#x", f)
	}
	want := bytes.Repeat([]byte{7}, 10000)
	must(t, conn.Write(t.Context(), want, 100, 0))
	if conn.Trim(t.Context(), 0, 8192, 0) == nil || conn.WriteZeroes(t.Context(), 0, 8192, client.FlagFastZero) == nil {
		t.Error("a trim or a fast zero has succeeded")
	}
	must(t, conn.WriteZeroes(t.Context(), 600, 9000, 0))
	clear(want[500:9500])
	got := make([]byte, len(want))
	if err := conn.Read(t.Context(), got, 100, 0); err != nil || !bytes.Equal(got, want) {
		t.Errorf("wrong data, %v", err)
	}
	for _, args := range [][]string{{"volume", "list"}, {"volume", "info", name}, {"status"}, {"volume", "rm", name}} {
		if o := g.cli(args...); strings.Contains(o.stdout+o.stderr, "\x1b") || !strings.Contains(o.stdout+o.stderr, `a b@c+\x1b[31m\x0a`) {
			t.Errorf("%q shows %q", args, o.stdout+o.stderr)
		}
	}
	wantExit(t, g.cli("volume", "list"), 0, "only root")
}

func TestCurveBSRefusesWhatNeedsTheSnapshotServer(t *testing.T) {
	t.Parallel()
	u := newCurveUser(t)
	g, v, place := u.serve(), u.name+"/v", filepath.Join(t.TempDir(), "backups")
	g.must("volume", "create", v, "--size", "10G")
	g.must("volume", "snapshot", "create", v+"@a")
	g.must("volume", "snapshot", "diff", v+"@a")
	for _, line := range []string{"volume snapshot rollback V@a", "volume clone V V2", "volume flatten V", "volume schedule set V --every 1h --keep-last 1"} {
		wantExit(t, g.cli(strings.Fields(strings.ReplaceAll(line, "V", v))...), 1, "--curve-snapshot-server")
	}
	wantExit(t, g.cli("backup", "restore", "--lazy", place, "a", v+"2"), 1, "leave --lazy out")
	wantExit(t, g.cli("backup", "create", v, "--to", place), 4, "volume snapshot rm")
	wantExit(t, g.cli("backup", "create", "--freeze", v, "--to", place), 2, "has not mapped")
	if left := g.must("task", "list", "-o", "json") + g.must("volume", "schedule", "list", "-o", "json"); left != "[]\n[]\n" {
		t.Errorf("work is left for later: %s", left)
	}
}

func TestCurveBSRecycleBinIsRoots(t *testing.T) {
	t.Parallel()
	u := newCurveUser(t)
	g, v := u.serve(), u.name+"/v"
	g.skipOnThe12Line("on v1.2.6 an owner cannot recover a volume")
	g.must("volume", "create", v, "--size", "10G")
	wantExit(t, g.cli("volume", "rm", "--purge", v), 1, "Nothing was removed")
	wantExit(t, g.cli("volume", "rm", v), 0, "volume recover "+v)
	wantExit(t, g.cli("volume", "recycled"), 1, "only root")
	g.must("volume", "recover", v)
	root := serve(t, []string{"CURVE_CURVE_MDS=" + u.mds, "CURVE_CURVE_USER=root", "CURVE_CURVE_PASSWORD_FILE=" + writeSecret(t, curvetest.RootPassword)},
		"--data-dir", t.TempDir())
	root.must("volume", "rm", "--purge", v)
	wantExit(t, g.cli("volume", "recover", v), 3, "")
}

func TestCurveBSGatewaysOfOneVolume(t *testing.T) {
	t.Parallel()
	u := newCurveUser(t)
	first, v := u.serve("--owner", "first"), u.name+"/v"
	first.must("volume", "create", v, "--size", "10G")
	old, block := first.open(v), bytes.Repeat([]byte{1}, 4096)
	must(t, old.Write(t.Context(), block, 0, 0))

	reader := u.serve("--read-only", "--curve-unfenced")
	reader.awaitLog("writes carry no epoch")
	got := make([]byte, len(block))
	if err := reader.open(v).Read(t.Context(), got, 0, 0); err != nil || !bytes.Equal(got, block) {
		t.Errorf("a read-only gateway reads other data, %v", err)
	}
	wantExit(t, reader.cli("volume", "resize", v, "11G"), 1, "read-only")

	taker := u.serve("--take-over")
	must(t, taker.open(v).Write(t.Context(), block, 0, 0))
	taker.eventually("the takeover has no event", func() bool { return strings.Contains(taker.must("events", "--volume", v), "takeover") })
	if old.Write(t.Context(), block, 0, 0) == nil {
		t.Error("the former owner still writes")
	}
}

func TestCurveBSImportAndCopy(t *testing.T) {
	t.Parallel()
	u := newCurveUser(t)
	g, own, v := u.serve(), serve(t, nil, "--memory"), u.name+"/v"
	image := writeImage(t, 20<<20, stretch{512, 5000}, stretch{17 << 20, 1 << 20})
	wantExit(t, g.cli("volume", "import", image, v, "--size", "1G"), 2, "at least 10 GiB")
	wantExit(t, g.cli("volume", "import", image, v), 0, "has 10GiB")
	if out := mustJSON[volumeJSON](g, "volume", "copy", v, "out", "--to", own.control); out.BlockSize != 512 {
		t.Errorf("the copy has blocks of %d bytes, which the image did not ask for", out.BlockSize)
	}
	g.skipOnThe12Line("each further copy would write 10 GiB of zeros")
	own.must("volume", "set", "out", "--iops", "100000")
	wantExit(t, g.cli("volume", "copy", "out", v+"2", "--from", own.control), 0, "limits are not copied")
	own.must("volume", "create", "odd", "--size", "10241M", "--chunk-size", "4M")
	if in := mustJSON[volumeJSON](g, "volume", "copy", "odd", v+"3", "--from", own.control); in.SizeBytes != 11<<30 {
		t.Errorf("10241 MiB have become %d bytes", in.SizeBytes)
	}
	back := filepath.Join(t.TempDir(), "back.raw")
	g.must("volume", "copy", v+"2", v+"4")
	g.must("volume", "export", v+"4", back)
	must(t, os.Truncate(image, 10<<30))
	wantSameData(t, back, image)
}

func TestCurveBSRecordsStayApartFromADirectorysOwn(t *testing.T) {
	t.Parallel()
	const iqn = "iqn.2026-11.io.curve:vm"
	u, dir := newCurveUser(t), t.TempDir()
	stop := func(g *gateway) {
		g.signal(syscall.SIGTERM)
		g.wait()
	}
	wantUnit := func(g *gateway, volume string, size int64) {
		t.Helper()
		if units := mustJSON[[]api.Unit](g, "lun", "list"); len(units) != 1 || units[0].Volume != volume || units[0].SizeBytes != size {
			t.Errorf("units %+v, want %s", units, volume)
		}
	}
	addUnit := func(g *gateway, volume, size string) {
		g.must("volume", "create", volume, "--size", size)
		g.must("target", "create", iqn)
		g.must("lun", "add", iqn, volume)
	}
	g := serve(t, nil, "--data-dir", dir)
	addUnit(g, "local", "1G")
	wantExit(t, g.cli(append([]string{"serve", "--replace"}, u.flags(dir)...)...), 2, "does not serve CurveBS")
	stop(g)

	g = serve(t, nil, u.flags(dir)...)
	g.awaitLog("are not served")
	remote := u.name + "-top@a b" // outside the directory that the user can list
	addUnit(g, remote, "10G")
	wantExit(t, g.cli("serve", "--replace", "--data-dir", dir), 2, "serves other volumes")
	wantExit(t, g.cli(append(append([]string{"serve", "--replace"}, u.flags(dir)...), "--curve-user", "other")...), 2, "serves other volumes")
	next := launch(t, nil, append([]string{"serve", "--replace", "--control", g.control, "--iscsi-listen", "127.0.0.1:0"}, u.flags(dir)...)...)
	next.control = g.control
	g.wait()
	next.waitReady()
	wantUnit(next, remote, 10<<30)
	stop(next)

	wantUnit(serve(t, nil, "--data-dir", dir), "local", 1<<30)
}

var _ = tier.Add(TestCurveBSGatewaysShareTargetsThroughAnMDS, tier.Quick)

func TestCurveBSGatewaysShareTargetsThroughAnMDS(t *testing.T) {
	t.Parallel()
	const iqn = "iqn.2026-11.io.curve:vm"
	u, c := newCurveUser(t), clusterUp(t, "--copysets", "3")
	status, _ := c.status()
	flags := []string{"--curve-conf", u.conf, "--curve-user", u.name, "--mds", status.MDS[0].Address}
	a, b := serve(t, nil, flags...), serve(t, nil, append(flags, "--take-over")...)
	v := u.name + "/v"
	a.must("volume", "create", v, "--size", "10G")
	a.must("target", "create", iqn)
	a.must("lun", "add", iqn, v)
	if units := mustJSON[[]api.Unit](b, "lun", "list"); len(units) != 1 || units[0].LogicalBlock != 512 {
		t.Errorf("the other gateway has the units %+v", units)
	}

	read := u.name + "/read"
	a.must("volume", "create", read, "--size", "10G")
	reader := a.open(read)
	if o := b.cli("volume", "clients"); !strings.Contains(o.stdout, read) || o.stderr != "" {
		t.Errorf("the other gateway shows %s%s", o.stdout, o.stderr)
	}
	wantExit(t, b.cli("volume", "rm", read), exitBusy, "it is attached to")
	own := serve(t, nil, "--mds", status.MDS[0].Address)
	for _, name := range []string{"w", "x", "y", "z", "last"} { // one has the same id, on the fake
		own.must("volume", "create", name, "--size", "1G")
	}
	if o := own.cli("volume", "clients"); o.code != 0 || strings.Contains(o.stdout, "standby") {
		t.Errorf("a gateway of the group's own volumes shows %s%s", o.stdout, o.stderr)
	}
	must(t, reader.Disconnect(t.Context()))
	b.eventually("the reader still counts", func() bool { return b.cli("volume", "rename", read, read+"2").code == 0 })
}

var _ = tier.Add(TestCurveBSNamesChooseUserAndCluster, tier.Faults)

func TestCurveBSNamesChooseUserAndCluster(t *testing.T) {
	t.Parallel()
	u := newCurveUser(t)
	otherConf := writeSecret(t, "mds.listen.addr="+freeAddress(t))
	name := "cbd:pool//nosuch_" + u.name + "_"
	g := &gateway{t: t, control: "unix:" + filepath.Join(socketDir(t), "c")}
	wantExit(t, g.cli("map", name+":/no/such.conf"), 2, "no such file")

	// The name beats the settings. Nothing is mapped, as there is no such volume.
	o := cli(t, []string{"CURVE_CONTROL=" + g.control, "CURVE_CURVE_MDS=" + freeAddress(t), "CURVE_CURVE_USER=other"}, "map", name+":"+u.conf)
	status := mustJSON[api.Status](g, "status")
	t.Cleanup(func() { _ = syscall.Kill(int(status.PID), syscall.SIGKILL) })
	if c := status.CurveBS; o.code == 2 || c == nil || c.User != u.name || strings.Join(c.MDS, ",") != u.mds {
		t.Fatalf("map has started a gateway for %+v: %s", c, o.stderr)
	}
	wantExit(t, g.cli("map", "--no-exclusive", "cbd:pool//nosuch_bob_"), 3, "nosuch")
	wantExit(t, g.cli("map", "cbd:pool//nosuch_root_"), 2, "password")
	wantExit(t, g.cli("map", "--control-timeout=2s", name+":"+otherConf), 6, "CurveBS")
	wantExit(t, g.cli("unmap", name+":"+otherConf), 3, "not mapped")
	sameCluster := writeSecret(t, "mds.listen.addr="+strings.ReplaceAll(u.mds, "127.0.0.1", "localhost"))
	wantExit(t, g.cli("unmap", name+":"+sameCluster), 3, "not mapped")

	own := serve(t, nil, "--memory")
	wantExit(t, own.cli("map", "--no-exclusive", name+":"+u.conf), 3, "nosuch")
	wantExit(t, own.cli("unmap", name), 3, "means its own volume nosuch")
}
