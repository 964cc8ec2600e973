//go:build !quick

package e2e

import (
	"strings"
	"testing"
	"time"
)

// Two of three replicas are gone. The third one goes on when somebody says so, and not before. Those that
// are back later have no say.
func TestCopysetGoesOnFromItsLastReplica(t *testing.T) {
	t.Parallel()
	f := startFleet(t, fleetOptions{copysets: 1})
	g := f.serve()
	recoverCopyset := func(args ...string) outcome {
		return cli(t, nil, append([]string{"copyset", "recover", "1", "--mds", f.mds.listen, "--timeout", "1m"}, args...)...)
	}
	if o := recoverCopyset("--yes"); o.code == 0 || !strings.Contains(o.stderr, "needs no recovery") {
		t.Errorf("a copyset that is well: %d, %s", o.code, o.stderr)
	}
	f.load(g).end()
	f.awaitQuiet()
	survivor := f.follower(1)
	var lost []*fleetServer
	for _, s := range f.byName() {
		if s != survivor {
			f.kill(s)
			lost = append(lost, s)
		}
	}
	o := recoverCopyset()
	for deadline := time.Now().Add(testTimeout); o.code != 0 && time.Now().Before(deadline); o = recoverCopyset() {
		time.Sleep(100 * time.Millisecond) // until the MDS counts them as silent
	}
	for _, want := range []string{"from " + survivor.id.Name(), "nothing is known to be missing", "volumes", "pg", "--yes"} {
		if !strings.Contains(o.stderr, want) {
			t.Errorf("it does not say %q:\n%s", want, o.stderr)
		}
	}
	if o := cli(t, nil, "cluster", "status", "--mds", f.mds.listen); o.code == 0 {
		t.Errorf("it counts as healthy without a majority:\n%s", o.stdout)
	}
	if o := recoverCopyset("--yes"); o.code != 0 {
		t.Fatalf("recover --yes: %d, %s", o.code, o.stderr)
	}
	load := f.load(g) // the same blocks, and what was written to them
	f.start(lost...)
	f.awaitHealthy()
	load.end()
	f.compareReplicas()
}
