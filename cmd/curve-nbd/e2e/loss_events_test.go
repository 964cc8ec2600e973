//go:build !quick

package e2e

import (
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/operate/events"
	"github.com/opencurve/curve-nbd/operate/playground"
)

// expectEvents waits until a volume has as many events with an action as there are details, and checks that these
// begin as given.
func (g *gateway) expectEvents(volume, action string, details ...string) {
	g.t.Helper()
	var found []events.Event
	g.eventually("too few events "+action+" of "+volume, func() bool {
		found = slices.DeleteFunc(mustJSON[[]events.Event](g, "events", "--volume", volume), func(e events.Event) bool { return e.Action != action })
		return len(found) >= len(details)
	})
	if !slices.EqualFunc(found, details, func(e events.Event, detail string) bool { return strings.HasPrefix(e.Detail, detail) }) {
		g.t.Errorf("events %s of %s are %+v, want %q", action, volume, found, details)
	}
}

func TestTakeoversAndPurgesOfAClusterAreEvents(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	mds := launch(t, nil, "mds", "--data-dir", dir+"/mds", "--listen", "127.0.0.1:0", "--min-servers", "1", "--replicas", "1", "--copysets", "1",
		"--lease-ttl", "3s", "--recycle-keep", "1s").address("mds")
	launch(t, nil, "chunkserver", "--data-dir", dir+"/cs", "--mds", mds, "--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0")
	as := func(owner string, more ...string) *gateway {
		return serve(t, nil, append([]string{"--mds", mds, "--nbd-listen", "tcp:127.0.0.1:0", "--owner", owner}, more...)...)
	}
	write := func(g *gateway) { must(t, g.open("pg").Write(t.Context(), make([]byte, 4096), 0, 0)) }
	kill := func(g *gateway) {
		g.signal(syscall.SIGKILL)
		g.wait()
	}
	first, ask := as("first"), &cluster{&playground.Cluster{Dir: filepath.Join(dir, "none")}, t}
	first.eventually("the cluster is not healthy", func() bool { return ask.cli("cluster", "status", "--mds", mds).code == 0 })
	first.must("volume", "create", "pg", "--size", "8M")
	write(first)
	kill(first)
	first = as("first")
	write(first) // It gets its own volume back.
	write(as("standby"))
	rude := as("rude", "--take-over")
	write(rude)
	kill(rude)
	heir := as("heir")
	heir.eventually("the lease does not end", func() bool { return heir.cli("volume", "import", "--overwrite", imageOfZeros(t), "pg").code == 0 })
	heir.expectEvents("pg", "takeover", "from first to standby", "from standby to rude", "from rude to heir")
	heir.expectEvents("pg", "volume import", "overwrite")

	for _, name := range []string{"purged", "expired"} {
		heir.must("volume", "create", name, "--size", "1M")
	}
	heir.must("volume", "rm", "purged", "--purge")
	heir.must("volume", "rm", "expired")
	heir.expectEvents("expired", "volume purge", "expired")
	heir.expectEvents("purged", "volume rm", "purge")
	heir.expectEvents("purged", "volume purge")
}

func imageOfZeros(t *testing.T) string {
	path := filepath.Join(t.TempDir(), "zeros.raw")
	runTool(t, "truncate", "-s", "1M", path)
	return path
}

func TestWhatRemovesDataOfADirectoryIsAnEvent(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	g := serve(t, nil, "--data-dir", dir+"/data")
	do := func(commands ...string) {
		for _, command := range commands {
			g.must(strings.Fields(command)...)
		}
	}
	do("volume create early --size 1M", "volume rm early")
	g.stop()
	g = serve(t, nil, "--data-dir", dir+"/data", "--recycle-keep", "0") // It purges while it starts.
	g.expectEvents("early", "volume purge", "expired")

	do("volume create v --size 1M", "volume import "+imageOfZeros(t)+" v --overwrite", "volume snapshot create v@a",
		"volume snapshot rollback v@a --discard", "volume snapshot rm v@a", "backup target add nas "+dir+"/nas")
	g.expectEvents("v", "volume import", "overwrite")
	g.expectEvents("v", "volume snapshot rollback", "discard")
	g.expectEvents("v", "volume snapshot rm", "")

	const schedule = "volume schedule set v --every 1h --keep-last 1 --to nas"
	do(schedule)
	g.expectEvents("v", "backup done", "")
	do("volume schedule rm v --to nas", schedule) // A new schedule has its first turn at once.
	g.expectEvents("v", "backup rm", "expired")
	g.expectEvents("v", "backup done", "", "")

	do("volume rm v")
	g.expectEvents("v", "volume purge", "expired")
}
