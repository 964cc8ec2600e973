//go:build !quick

package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/opencurve/curve-nbd/operate/events"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// firstCluster is a commit whose MDS was alone, and whose directories knew neither cluster nor age.
const firstCluster = "b90c05c"

// release3 is the last commit whose raft log began a segment at each start.
const release3 = "19e3e39d"

// release4 is the first release with pools, and the newest that this program refuses to work with.
const release4 = "e5591e7f"

// lastRelease is version 0.5.0.
const lastRelease = "fd42391a"

var _ = tier.Add(TestDirectoriesOfAnOldProgramOpen, tier.Faults)

// TestDirectoriesOfAnOldProgramOpen has those commits fill a data directory and a cluster. It changes program
// meanwhile, so it must not be parallel.
func TestDirectoriesOfAnOldProgramOpen(t *testing.T) {
	tier.Only(t, tier.Faults) // it builds another program
	for _, commit := range []string{firstCluster, release3, release4, lastRelease} {
		t.Run(commit, func(t *testing.T) { openDirectoriesOf(t, commit) })
	}
}

func openDirectoriesOf(t *testing.T, commit string) {
	present, dir := program, t.TempDir()
	defer func() { program = present }()
	program = buildCommit(t, commit)
	c := clusterUp(t)
	gateways := func() []*gateway {
		return []*gateway{c.serve(), serve(t, nil, "--data-dir", dir, "--nbd-listen", "unix:"+socketDir(t)+"/nbd.sock")}
	}
	for _, g := range gateways() {
		g.must("volume", "create", "pg", "--size", "4G")
		g.brieflyOpen("pg", func(v marked) {
			v.write(0, 1)
			v.write(3<<30, 2)
		})
		g.stop()
	}
	c.must("cluster", "down")

	program = present
	c.must("cluster", "up", "--mds", "3")
	c.awaitHealthy()
	for _, g := range gateways() {
		v := marked{g.open("pg"), t}
		v.write(1<<30, 3)
		for i, b := range []byte{1, 3, 0, 2} {
			v.want(uint64(i)<<30, b)
		}
	}
}

func buildCommit(t *testing.T, commit string) string {
	t.Helper()
	dir := t.TempDir()
	if out, err := exec.Command("git", "-C", root, "archive", "-o", filepath.Join(dir, "source.tar"), commit).CombinedOutput(); err != nil {
		need.Missing(t, "no commit %s: %v: %s", commit, err, out)
	}
	build := exec.Command("sh", "-c", "tar xf source.tar && go build -o curve-nbd ./cmd/curve-nbd")
	build.Dir = dir
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build %s: %v\n%s", commit, err, out)
	}
	return filepath.Join(dir, "curve-nbd")
}

var _ = tier.Add(TestEventsAreLoggedBesideTheLastRelease, tier.Faults)

// TestEventsAreLoggedBesideTheLastRelease changes program, so it must not be parallel.
func TestEventsAreLoggedBesideTheLastRelease(t *testing.T) {
	tier.Only(t, tier.Faults) // it builds another program
	old := buildCommit(t, lastRelease)
	must(t, os.Symlink(sharedTLSDir(), filepath.Join(filepath.Dir(old), "tls")))
	c := withProgram(old, func() *cluster { return clusterUp(t, "--copysets", "1") })
	gateways := []*gateway{withProgram(old, func() *gateway { return c.serve("--owner", "old") }), c.serve("--owner", "new")}
	const each = 8 // The MDS of the last release leaves a full page in the head.
	for round, certified := range []bool{false, true} {
		if certified {
			c.must("cluster", "stop", "mds1")
			c.must("cluster", "start")
			c.awaitHealthy()
		}
		for i := range 2 * each {
			gateways[i%2].must("volume", "create", fmt.Sprint("v", round, "-", i), "--size", "1M")
		}
		for _, g := range gateways {
			g.eventually("an event is missing", func() bool { return len(mustJSON[[]events.Event](g, "events", "volume create")) == 2*each*(round+1) })
		}
		for _, e := range mustJSON[[]events.Event](gateways[1], "events", fmt.Sprint("volume create v", round)) {
			if (e.Certificate != "") != certified {
				t.Errorf("in round %d, an event is %+v", round, e)
			}
		}
	}
}
