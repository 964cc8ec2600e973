package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// startTask runs a command with --detach.
func (g *gateway) startTask(line string) string {
	return mustJSON[api.Task](g, strings.Fields(line+" --detach")...).ID
}

func (g *gateway) mustAll(lines ...string) {
	g.t.Helper()
	for _, line := range lines {
		g.must(strings.Fields(line)...)
	}
}

func TestSnapshotNamedLatestCanBeRestored(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--data-dir", t.TempDir())
	g.mustAll("backup target add nas "+t.TempDir(), "volume create v 1M", "volume snapshot create v@latest", "backup create v@latest --to nas",
		"volume resize v 2M", "backup create v --to nas", "backup restore nas v@latest named", "backup restore nas v/latest newest")
	for name, want := range map[string]int64{"named": 1 << 20, "newest": 2 << 20} {
		if got := mustJSON[api.Volume](g, "volume", "info", name).SizeBytes; got != want {
			t.Errorf("%s has %d bytes", name, got)
		}
	}
}

func TestSlowBackupsHoldUpNoOtherPlaceAndFollowNewLimits(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--chunkservers", "1")
	alone := serve(t, nil, "--data-dir", t.TempDir())
	for _, pair := range [][2]*gateway{{alone, alone}, {c.serve(), c.serve()}} {
		g, place, tasks := pair[0], t.TempDir(), map[string]string{}
		for _, v := range []string{"a", "b"} {
			g.mustAll("volume create " + v + " 64M")
			runTool(t, "qemu-io", "-f", "raw", "-c", "write 0 32M", "nbd+unix:///"+v+"?socket="+strings.TrimPrefix(g.address("nbd"), "unix:"))
			g.mustAll("volume set " + v + " --bps 10K")
			tasks[v] = g.startTask("backup create " + v + " --to " + place)
		}
		g.mustAll("volume create c 1M", "backup create c --to "+t.TempDir())
		for v, id := range tasks {
			pair[1].mustAll("volume set "+v+" --bps 0", "task wait "+id)
		}
	}
}

var _ = tier.Add(TestRetentionThatFailsShowsInHealth, tier.Faults)

func TestRetentionThatFailsShowsInHealth(t *testing.T) {
	t.Parallel()
	g, place := serve(t, nil, "--data-dir", t.TempDir()), t.TempDir()
	g.mustAll("backup target add nas "+place, "volume create v 1M")
	runTool(t, "qemu-io", "-f", "raw", "-c", "write 0 1M", "nbd+unix:///v?socket="+strings.TrimPrefix(g.address("nbd"), "unix:"))
	g.mustAll("backup create v --to nas")
	manifests, _ := filepath.Glob(place + "/backups/*")
	must(t, os.Truncate(manifests[0], 20))
	g.mustAll("volume schedule set v --every 1w --keep-last 1 --to nas")
	g.eventually("health is silent", func() bool { return strings.Contains(g.cli("health").stdout, "retention") })
	g.mustAll("volume schedule rm v --to nas")
	g.eventually("health stays degraded", func() bool { return g.cli("health").code == 0 })
}
