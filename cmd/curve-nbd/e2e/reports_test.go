//go:build !quick

package e2e

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/operate/events"
	"github.com/opencurve/curve-nbd/operate/monitor"
)

func TestDfAndIostat(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--data-dir", t.TempDir(), "--nbd-listen", "tcp:127.0.0.1:0")
	if o := g.cli("volume", "create", "small", "--size", "1M"); o.code != 0 || o.stderr != "" {
		t.Errorf("a volume that fits: %+v", o)
	}
	size := (mustJSON[monitor.Space](g, "df").UsableBytes>>30 + 10) << 30
	if o := g.cli("volume", "create", "large", "--size", fmt.Sprint(size)); o.code != 0 || !strings.Contains(o.stderr, "promised") {
		t.Errorf("a volume that does not fit: %+v", o)
	}
	if s := mustJSON[monitor.Space](g, "df"); s.PromisedBytes != size+1<<20 {
		t.Errorf("df: %+v", s)
	}
	g.open("small")
	g.eventually("iostat lacks the volume", func() bool { return strings.Contains(g.must("iostat"), "small") })
	if out := g.must("iostat", "--count", "2", "-o", "json"); strings.Count(out, "\n") != 2 {
		t.Errorf("want two lines: %s", out)
	}
	t.Log("\n" + g.must("df") + g.must("iostat") + g.must("events") + g.must("iostat", "-o", "yaml"))
	if out := g.must("df", "-o", "yaml"); !strings.Contains(out, "\nusable_bytes:") {
		t.Errorf("YAML has other keys than JSON: %s", out)
	}
	for _, bad := range []string{"iostat --count=-1", "iostat --interval=0s", "events --limit=-1"} {
		if o := g.cli(strings.Fields(bad)...); o.code != exitUsage {
			t.Errorf("%s: %+v", bad, o)
		}
	}
}

func TestEventsAreFollowedAcrossARestart(t *testing.T) {
	t.Parallel()
	args := []string{"--data-dir", t.TempDir(), "--nbd-listen", "tcp:127.0.0.1:0"}
	g := serve(t, nil, args...)
	g.must("volume", "create", "first", "--size", "1M")
	cmd := exec.Command("sh", "-c", `exec "$0" events --follow --control "$1" >&2`, program, g.control)
	cmd.Env = cleanEnv()
	follower := start(t, cmd)
	follower.awaitLog("volume create  first")
	g.stop()
	follower.awaitLog("trying again")
	g = serveAt(t, g.control, nil, args...)
	g.must("volume", "create", "second", "--size", "1M")
	follower.awaitLog("volume create  second")
	follower.stop()
	if strings.Count(follower.said(), "volume create") != 2 {
		t.Errorf("want each event once: %s", follower.said())
	}
	for _, filter := range []string{"--volume=second", "--limit=1"} {
		if list := mustJSON[[]events.Event](g, "events", "create", filter); len(list) != 1 || list[0].Subject != "second" || list[0].Who == "" {
			t.Errorf("%s: %+v", filter, list)
		}
	}
}

func TestEventsCoverFilesImportsAndExpiry(t *testing.T) {
	t.Parallel()
	g, dir := serve(t, nil, "--data-dir", t.TempDir()), t.TempDir()
	has := func(want string, filter ...string) {
		t.Helper()
		g.eventually("no event "+want, func() bool {
			return strings.Contains(strings.Join(strings.Fields(g.must(append([]string{"events"}, filter...)...)), " "), want)
		})
	}
	g.must("cert", "client", "vm1", "--tls-dir", dir+"/tls", "--to", dir+"/vm1", "--days", "9")
	has("cert client vm1 days 9")
	g.must("volume", "create", "old", "--size", "1M")
	g.must("volume", "rename", "old", "new")
	has("volume rename old new name new", "--volume=new")
	g.must("volume", "export", "new", dir+"/disk")
	g.must("volume", "import", dir+"/disk", "new", "--overwrite")
	has("volume import new overwrite", "--volume=new")
	g.cli("backup", "create", "new", "--to", "nas")
	has("backup refused new", "--volume=/new")
	g.must("backup", "target", "add", "nas", t.TempDir())
	schedule := strings.Fields("volume schedule set new --every 1h --keep-last 1 --to nas")
	g.must(schedule...)
	has("backup done")
	g.must("volume", "schedule", "rm", "new", "--to", "nas")
	g.must(schedule...) // a new schedule has its first turn at once
	has("backup rm new expired", "--volume=new")
}

func TestDamageOnOneMachineOutlastsItsClient(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	g := serve(t, nil, "--data-dir", dir)
	g.must("volume", "create", "v", "--size", "1M")
	runTool(t, "qemu-io", "-f", "raw", "-c", "write -P 65 0 1M", "nbd+unix:///v?socket="+strings.TrimPrefix(g.address("nbd"), "unix:"))
	g.stop()
	for _, path := range strings.Fields(finish(t, exec.Command("grep", "-rl", "AAAAAAAA", dir+"/chunks")).stdout) {
		data, err := os.ReadFile(path)
		must(t, err)
		must(t, os.WriteFile(path, bytes.Replace(data, []byte("AAAAAAAA"), []byte("BBBBBBBB"), 1), 0o600))
	}
	g = serve(t, nil, "--data-dir", dir, "--http-listen", "127.0.0.1:0")
	g.cli("volume", "export", "v", t.TempDir()+"/disk")
	g.eventually("no event", func() bool { return strings.Contains(g.must("events"), "damage") })
	shows := func(text string) func() bool {
		return func() bool {
			return strings.Contains(finish(t, exec.Command("curl", "-s", "--noproxy", "*", "http://"+g.address("http")+"/api/v1/overview")).stdout, text)
		}
	}
	g.eventually("the page shows no damage", shows("stored data is damaged: v, 4096 bytes at offset 0"))
	g.must("volume", "rename", "v", "broken")
	g.eventually("the problem keeps the former name", shows("stored data is damaged: broken, 4096 bytes at offset 0"))
}
