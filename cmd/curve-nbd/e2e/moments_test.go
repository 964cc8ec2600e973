package e2e

import (
	"bytes"
	"io"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// background starts a command, and returns its output.
func (g *gateway) background(args ...string) (*exec.Cmd, io.Reader) {
	g.t.Helper()
	cmd := exec.Command(program, append(args, "--control", g.control)...)
	cmd.Env = cleanEnv()
	out, err := cmd.StdoutPipe()
	must(g.t, err)
	must(g.t, cmd.Start())
	g.t.Cleanup(func() {
		_ = cmd.Process.Kill() // it may have ended
		_ = cmd.Wait()
	})
	return cmd, out
}

// exportHalted starts the export of a new volume v of 32 MiB, which waits for its reader after the first block.
func (g *gateway) exportHalted() (*exec.Cmd, io.Reader) {
	g.t.Helper()
	g.must("volume", "import", writeImage(g.t, 32<<20, stretch{0, 32 << 20}), "v")
	cmd, out := g.background("volume", "export", "v", "-")
	_, err := io.CopyN(io.Discard, out, 4096)
	must(g.t, err)
	return cmd, out
}

func (g *gateway) snapshotCount() int { return len(mustJSON[[]any](g, "volume", "snapshot", "list")) }

var _ = tier.Add(TestExportShowsOneMomentOrFails, tier.Quick)

func TestExportShowsOneMomentOrFails(t *testing.T) {
	t.Parallel()
	for store, wantCode := range map[string]int{"--data-dir=" + t.TempDir(): 0, "--memory": exitBusy} {
		g := serve(t, nil, store, "--nbd-listen", "unix:"+socketDir(t)+"/nbd.sock")
		export, out := g.exportHalted()
		writer := marked{g.open("v"), t}
		writer.write(32<<20-4096, 2)
		must(t, writer.Disconnect(t.Context()))
		rest, err := io.ReadAll(out)
		must(t, err)
		_ = export.Wait() // the code is in ProcessState
		if code := export.ProcessState.ExitCode(); code != wantCode {
			t.Errorf("%s: exit code %d, want %d", store, code, wantCode)
		} else if code == 0 && (bytes.HasSuffix(rest, bytes.Repeat([]byte{2}, 4096)) || g.snapshotCount() > 0) {
			t.Error("the export has a write from after its start, or has left its snapshot")
		}
	}
}

var _ = tier.Add(TestCopyShowsOneMoment, tier.Quick)

func TestCopyShowsOneMoment(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--data-dir", t.TempDir(), "--nbd-listen", "unix:"+socketDir(t)+"/nbd.sock")
	image := writeImage(t, 32<<20, stretch{0, 32 << 20})
	g.must("volume", "import", image, "v")
	g.mustAll("volume set v --bps 16M")
	copying, _ := g.background("volume", "copy", "v", "w")
	g.awaitLog("volume=w.partial-") // A list of the volumes could miss it: the copy takes about a second.
	g.brieflyOpen("v", func(v marked) { v.write(32<<20-4096, 2) })
	must(t, copying.Wait())
	g.mustAll("volume set w --bps 0")
	out := filepath.Join(t.TempDir(), "w.raw")
	g.must("volume", "export", "w", out)
	wantSameData(t, out, image)
	if n := g.snapshotCount(); n > 0 {
		t.Errorf("%d snapshots are left", n)
	}
}

var _ = tier.Add(TestKilledExportLeavesNoSnapshot, tier.Quick)

// The test mostly waits, beside the others.
func TestKilledExportLeavesNoSnapshot(t *testing.T) {
	t.Parallel()
	flags := []string{"--data-dir", t.TempDir(), "--nbd-listen", "unix:" + socketDir(t) + "/nbd.sock"}
	g := serve(t, nil, flags...)
	export, _ := g.exportHalted()
	must(t, export.Process.Kill())
	g.signal(syscall.SIGKILL)
	g.wait()
	g = serve(t, nil, flags...)
	g.eventually("the snapshot stays", func() bool { return g.snapshotCount() == 0 })
}

var _ = tier.Add(TestInterruptedOverwriteDoesNotPassForWhole, tier.Quick)

func TestInterruptedOverwriteDoesNotPassForWhole(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--data-dir", t.TempDir(), "--nbd-listen", "unix:"+socketDir(t)+"/nbd.sock")
	image := writeImage(t, 32<<20, stretch{0, 32 << 20})
	id := mustJSON[api.Volume](g, "volume", "create", "v", "--size", "32M", "--bps", "1M").ID
	importing, _ := g.background("volume", "import", image, "v", "--overwrite")
	g.eventually("nothing is written", func() bool {
		return slices.ContainsFunc(mustJSON[api.Status](g, "status").Exports, func(e api.Export) bool { return e.Writes > 0 })
	})
	must(t, importing.Process.Kill())
	wantExit(t, g.cli("volume", "info", "v"), exitNotFound, "")
	wantExit(t, g.cli("volume", "snapshot", "create", "v.partial-overwrite@s"), exitBusy, "only a part")
	wantExit(t, g.cli("volume", "copy", "v.partial-overwrite", "w"), exitBusy, "only a part")
	wantExit(t, g.cli("volume", "import", image, "v"), exitExists, "--overwrite")
	g.mustAll("volume set v.partial-overwrite --bps 0")
	g.awaitNoExports()
	if v := mustJSON[api.Volume](g, "volume", "import", image, "v", "--overwrite"); v.Name != "v" || v.ID != id {
		t.Errorf("the repeated import has made %+v", v)
	}
}

var _ = tier.Add(TestExportKeepsTheSectorSizeAndTheMeaningOfTheName, tier.Quick)

func TestExportKeepsTheSectorSizeAndTheMeaningOfTheName(t *testing.T) {
	t.Parallel()
	g, dir := serve(t, nil, "--memory"), t.TempDir()
	g.mustAll("volume create v --size 1M --block-size 4096")
	for _, name := range []string{"v.vhdx", "v.vhd", "v.vmdk", "v.vdi", "v.hds"} {
		wantExit(t, g.cli("volume", "export", "v", filepath.Join(dir, name)), exitUsage, "sectors of 4096 bytes")
	}
	wantExit(t, g.cli("volume", "export", "v", dir+"/v.raw", "--format", "qcow2"), exitUsage, "another name")
	wantExit(t, g.cli("volume", "export", "v", dir+"/v.raw.gz"), exitUsage, "pipe")
	wantExit(t, g.cli("volume", "export", "v", dir+"/v.raw"), 0, "sectors of 4096 bytes")
}

var _ = tier.Add(TestCommandsAnswerForTheNameThatWasGiven, tier.Quick)

func TestCommandsAnswerForTheNameThatWasGiven(t *testing.T) {
	t.Parallel()
	g, place := serve(t, nil, "--data-dir", t.TempDir(), "--nbd-listen", "unix:"+socketDir(t)+"/nbd.sock"), t.TempDir()
	g.mustAll("volume create d/v --size 8M")
	for i, snapshot := range []string{"d/v@first", "d/v@second"} {
		g.brieflyOpen("d/v", func(v marked) { v.write(uint64(i)<<20, 1) })
		g.mustAll("volume snapshot create "+snapshot, "backup create "+snapshot+" --to "+place)
	}
	if got := mustJSON[api.Usage](g, "volume", "du", "d/v@first").AllocatedBytes; got != 4096 {
		t.Errorf("a snapshot of one block has %d bytes", got)
	}
	for name, want := range map[string]int{"d/v": 2, "d/v@first": 1, "d": 2, "d/": 2, "e": 0} {
		if got := mustJSON[[]api.Backup](g, "backup", "list", place, name); len(got) != want {
			t.Errorf("%s has %d backups, want %d", name, len(got), want)
		}
	}
	wantExit(t, g.cli("volume", "schedule", "list", "d"), exitNotFound, "is a directory")
	wantExit(t, g.cli("volume", "schedule", "list", "d/v@first"), exitUsage, "not a snapshot")
	wantExit(t, g.cli("volume", "allow", "d", "--client", "c"), exitUsage, "write d/")
}

var _ = tier.Add(TestCommandsSayThatAScheduleEnds, tier.Quick)

func TestCommandsSayThatAScheduleEnds(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--data-dir", t.TempDir())
	g.mustAll("volume create v --size 1M", "backup target add nas "+t.TempDir(), "volume schedule set v --every 24h --keep-last 7 --to nas")
	g.eventually("no backup is made", func() bool { return strings.Contains(g.must("task", "list"), "done") })
	for _, c := range [][2]string{
		{"volume schedule set v --every 48h --keep-last 1 --to nas", "replaces the schedule that made backups to nas every 24h, and kept 7 last"},
		{"backup restore nas v/latest new", "new has none"},
		{"volume rename v old", "the next volume named v has no schedule"},
		{"volume rm old", "ends its scheduled backups to nas"},
	} {
		wantExit(t, g.cli(strings.Fields(c[0])...), 0, c[1])
	}
}
