package e2e

import (
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// startQemu runs a server of QEMU, and waits for the pid file that it writes when it is ready.
func startQemu(t *testing.T, name, pidFlag string, args ...string) *gateway {
	t.Helper()
	need.Tools(t, name)
	pid := filepath.Join(t.TempDir(), "pid")
	server := start(t, exec.Command(name, append([]string{pidFlag, pid}, args...)...))
	server.awaitFile(pid)
	return server
}

func (g *gateway) awaitFile(path string) {
	g.t.Helper()
	for late := time.After(testTimeout); ; {
		if _, err := os.Stat(path); err == nil {
			return
		}
		select {
		case <-time.After(10 * time.Millisecond):
		case <-g.exited:
			g.t.Fatalf("%s has ended without making %s", g.cmd.Path, path)
		case <-late:
			g.t.Fatalf("%s does not make %s", g.cmd.Path, path)
		}
	}
}

func qemuNBD(t *testing.T, image, socket string, flags ...string) *gateway {
	return startQemu(t, "qemu-nbd", "--pid-file", append(flags, "--format", "raw", "--socket", socket, image)...)
}

func (g *gateway) killAndWait() {
	g.signal(syscall.SIGKILL)
	g.wait()
}

// serveAgain starts a gateway that has ended with the same flags. It need not become healthy.
func (g *gateway) serveAgain() *gateway {
	next := launch(g.t, nil, g.cmd.Args[1:]...)
	next.control = g.control
	next.awaitLog("listening nbd")
	return next
}

func (g *gateway) isImporting(volume string) bool {
	return mustJSON[api.Volume](g, "volume", "info", volume).Importing
}

// slowSource returns a gateway with a volume "old" and its data. Until `volume set old --bps 0`, a copy takes a minute.
func slowSource(t *testing.T, flags ...string) (*gateway, []byte) {
	g, image := serve(t, nil, append(flags, "--data-dir", t.TempDir())...), writeImage(t, 80<<20, stretch{0, 64 << 20})
	g.must("volume", "import", image, "old", "--format", "raw")
	g.must("volume", "set", "old", "--bps", "1M")
	data, err := os.ReadFile(image)
	must(t, err)
	return g, data
}

func (g *gateway) wantVolume(volume string, want []byte) {
	g.t.Helper()
	if g.must("volume", "export", volume, "-") != string(want) {
		g.t.Errorf("%s has other data", volume)
	}
}

var _ = tier.Add(TestLazyCopyKeepsItsSource, tier.Quick)

func TestLazyCopyKeepsItsSource(t *testing.T) {
	t.Parallel()
	from, model := slowSource(t)
	to := serve(t, nil, "--data-dir", t.TempDir())
	command := []string{"volume", "copy", "--lazy", "old", "new", "--from", from.control}
	from.must("volume", "snapshot", "create", "old@monday")
	user := from.open("old")
	wantExit(t, to.cli(command...), exitBusy, "unmount")
	user.Close()
	wantExit(t, to.cli(command...), 0, "the snapshots monday")
	to.killAndWait()
	from.awaitNoExports()
	wantExit(t, from.cli("volume", "rm", "old", "--purge"), exitBusy, "lazy copy")
	wantExit(t, from.cli("volume", "rename", "old", "other"), exitBusy, "lazy copy")
	wantExit(t, from.cli("volume", "snapshot", "rm", mustJSON[[]api.Volume](from, "volume", "snapshot", "list", "old")[1].Name), exitBusy, "--force")
	from.must("volume", "set", "old", "--bps", "0")
	from.scribble("old", slices.Clone(model), rand.New(rand.NewPCG(1, 2)))
	from.must("volume", "set", "old", "--bps", "1M")
	to = to.serveAgain()
	id := mustJSON[api.Task](to, command...).ID
	from.must("volume", "set", "old", "--bps", "0")
	to.mustAll("volume set new --bps 0", "task wait "+id)
	to.must("task", "wait", mustJSON[api.Task](to, "volume", "copy", "--lazy", "old@monday", "monday", "--from", from.control).ID)
	from.removeWhenClosed("old")
	if left := mustJSON[[]api.Volume](from, "volume", "list"); len(left) > 0 {
		t.Errorf("the source still has %v", left)
	}
	to.wantVolume("new", model)
	to.wantVolume("monday", model)
}

func TestLazyImportRefusesAnotherVolumeOfTheSameName(t *testing.T) {
	t.Parallel()
	from, model := slowSource(t)
	to := serve(t, nil, "--data-dir", t.TempDir())
	uri := func(name string) string { return "nbd+unix:///" + name + "?socket=" + from.unixExport(name).Address }
	command := []string{"volume", "import", "--lazy", uri("old"), "new", "--bps", "1M"}
	wantExit(t, to.cli(command...), 0, "write to it")
	if v := mustJSON[api.Volume](to, "volume", "info", "new"); !v.Importing || v.Restoring || v.BPS != 1<<20 {
		t.Errorf("the copy is %+v", v)
	}
	wantExit(t, to.cli("volume", "snapshot", "create", "new@a"), exitBusy, "import")
	wantExit(t, to.cli("backup", "create", "new", "--to", t.TempDir()), exitBusy, "import")
	wantExit(t, to.cli("volume", "flatten", "new"), exitUsage, "volume import --lazy")
	wantExit(t, to.cli("backup", "abandon", "new", "--yes"), exitBusy, "lazy-import")

	to.killAndWait()
	from.must("volume", "set", "old", "--bps", "0")
	from.awaitNoExports()
	from.must("volume", "rename", "old", "moved")
	from.must("volume", "clone", "moved", "old")
	to = to.serveAgain()
	to.awaitLog("an import waits for its source")
	to.eventually("health names no cause", func() bool {
		o := to.cli("health")
		return o.code == exitDegraded && strings.Contains(o.stdout+o.stderr, "its identity is")
	})
	wantExit(t, to.cli(command...), exitExists, "--accept-changed")

	to.must("volume", "set", "new", "--bps", "0")
	command[3] = uri("moved")
	id := mustJSON[api.Task](to, command...).ID
	from.wantVolume("moved", model)
	to.scribble("new", model, rand.New(rand.NewPCG(1, 2)))
	to.must("task", "wait", id)
	from.stop()
	to.must("health")
	to.wantVolume("new", model)
}

func TestLazyImportOverTLSFollowsItsVolumeToAnotherGateway(t *testing.T) {
	t.Parallel()
	from, model := slowSource(t, "--nbd-listen", "tcp:127.0.0.1:0", "--nbd-tls", "require")
	c, certificates := clusterUp(t, "--copysets", "3"), filepath.Join(t.TempDir(), "mover")
	first, reading := c.serve(), c.serve("--read-only")
	from.must("cert", "client", "mover", "--to", certificates)
	uri := "nbds://" + strings.TrimPrefix(from.address("nbd"), "tcp:") + "/old?tls-certificates=" + certificates
	wantExit(t, first.cli("volume", "import", "--lazy", uri, "new"), exitUsage, "permission")
	from.must("volume", "allow", "old", "--client", "mover", "--read-only")
	id := mustJSON[api.Task](first, "volume", "import", "--lazy", uri, "new").ID

	const written, zeros = 60 << 20, 70 << 20
	second := c.serve()
	copy(model[written+1:], "new data")
	must(t, second.open("new").Write(t.Context(), model[written+1:][:8], written+1, 0))
	follower := reading.open("new")
	reading.wantBytes(follower, model[written:][:8192], written)
	from.must("volume", "set", "old", "--bps", "0")
	first.must("task", "wait", id)

	// The source may change now, although the follower is still connected to it.
	from.must("volume", "allow", "old", "--client", "mover")
	tool(t, "", "nbdcopy", writeImage(t, 80<<20, stretch{zeros, 4096}), uri)
	reading.wantBytes(follower, model[zeros:][:4096], zeros)
	second.wantVolume("new", model)
}

func TestLazyImportsThatCannotWork(t *testing.T) {
	t.Parallel()
	g, image, socket := serve(t, nil, "--data-dir", t.TempDir()), writeImage(t, 1<<20), socketDir(t)+"/s"
	uri := "nbd+unix:///?socket=" + socket
	g.must("volume", "create", "own", "--size", "1M")
	wantExit(t, g.cli("volume", "copy", "--lazy", "own", "v"), exitUsage, "volume clone")
	wantExit(t, g.cli("volume", "import", "--lazy", image, "v"), exitUsage, "qemu-nbd")
	wantExit(t, g.cli("volume", "import", "--lazy", "--overwrite", uri, "v"), exitUsage, "--overwrite")
	wantExit(t, g.cli("volume", "import", "--accept-changed", uri, "v"), exitUsage, "--lazy")
	wantExit(t, g.cli("volume", "import", "--lazy", uri, "own"), exitExists, "new name")
	wantExit(t, g.cli("volume", "import", "--lazy", uri, "v"), exitNoServer, "it must run")
	wantExit(t, newCurveUser(t).serve().cli("volume", "import", "--lazy", uri, "v"), exitFailure, "not into CurveBS")
	qemuNBD(t, image, socket)
	wantExit(t, g.cli("volume", "import", "--lazy", uri, "v"), exitNoServer, "--persistent")
	wantExit(t, g.cli("volume", "info", "v"), exitNotFound, "")
}

func (g *gateway) unixExport(volume string) client.Target {
	return client.Target{Network: "unix", Address: strings.TrimPrefix(g.address("nbd"), "unix:"), Export: volume}
}
