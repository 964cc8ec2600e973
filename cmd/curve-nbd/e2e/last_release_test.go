//go:build !quick

package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestLastReleaseWorksWithThisProgram, tier.Faults)

// TestLastReleaseWorksWithThisProgram runs both programs together. It changes program, so it must not be parallel.
func TestLastReleaseWorksWithThisProgram(t *testing.T) {
	tier.Only(t, tier.Faults) // it builds another program
	old := buildCommit(t, lastRelease)
	must(t, os.Symlink(sharedTLSDir(), filepath.Join(filepath.Dir(old), "tls")))
	t.Run("gateways during a rolling upgrade", func(t *testing.T) { upgradeUnderMixedGateways(t, old) })
	t.Run("replace on one machine", func(t *testing.T) { replaceGatewayOf(t, old, "--data-dir", t.TempDir()) })
	t.Run("replace in a cluster", func(t *testing.T) {
		mds, _, err := withProgram(old, func() *cluster { return clusterUp(t, "--copysets", "3") }).Servers()
		must(t, err)
		replaceGatewayOf(t, old, "--mds", mds[0].Address)
	})
	t.Run("locks", func(t *testing.T) { lockBeside(t, old) })
}

// lockBeside checks that an old gateway never ignores a lock, and still serves the volumes of a cluster that has one.
func lockBeside(t *testing.T, old string) {
	c, dir, model := clusterUp(t, "--copysets", "3"), t.TempDir(), make([]byte, 4*lockedChunk)
	oldGateway := withProgram(old, func() *gateway { return c.serve("--owner", "old") })
	oldGateway.createSmall("db")
	oldGateway.writeAt("db", model, 0, "before")
	for _, args := range []string{"snapshot create db@a --lock 1h", "schedule set db --every 1h --keep-last 1 --lock 1h"} {
		if o := oldGateway.cli(strings.Fields("volume " + args)...); o.code == 0 {
			t.Errorf("the old gateway accepts %s", args)
		}
	}
	c.serve("--owner", "new").must("volume", "snapshot", "create", "db@a", "--lock", "1h")
	wantExit(t, oldGateway.cli("volume", "snapshot", "rm", "db@a"), exitBusy, "locked until")
	time.Sleep(reportEvery)
	oldGateway.writeAt("db", model, lockedChunk, "after")
	oldGateway.wantContents("db", model)

	g := serve(t, nil, "--data-dir", dir)
	g.createSmall("db")
	g.must("volume", "snapshot", "create", "db@a", "--lock", "1h")
	g.stop()
	if o := withProgram(old, func() outcome {
		return cli(t, nil, "serve", "--data-dir", dir, "--control", "unix:"+socketDir(t)+"/control")
	}); !strings.Contains(o.stderr, "lock_end") {
		t.Errorf("the old gateway on a directory with a lock: exit code %d: %s", o.code, o.stderr)
	}
}

var _ = tier.Add(TestOlderReleaseIsRefused, tier.Faults)

// TestOlderReleaseIsRefused changes program, so it must not be parallel.
func TestOlderReleaseIsRefused(t *testing.T) {
	tier.Only(t, tier.Faults) // it builds another program
	const refusal = "older than 0.5.0"
	old := buildCommit(t, release4)
	must(t, os.Symlink(sharedTLSDir(), filepath.Join(filepath.Dir(old), "tls")))
	joinWith := func(path string, c *cluster) outcome {
		mds, _, err := c.Servers()
		must(t, err)
		return withProgram(path, func() outcome {
			return cli(t, nil, "chunkserver", "--data-dir", t.TempDir(), "--mds", mds[0].Address, "--listen", freeAddress(t), "--peer-listen", freeAddress(t))
		})
	}
	wantRefusal := func(who string, o outcome) {
		if o.code == 0 || !strings.Contains(o.stderr, refusal) {
			t.Errorf("%s: exit code %d: %s", who, o.code, o.stderr)
		}
	}
	present := clusterUp(t, "--copysets", "3")
	present.serve("--owner", "new").must("volume", "create", "v", "--size", "1M")
	oldGateway := withProgram(old, func() *gateway { return present.serve("--owner", "old") })
	wantRefusal("an old chunkserver", joinWith(old, present))
	wantRefusal("an old gateway at the MDS", withProgram(old, func() outcome { return oldGateway.cli("volume", "info", "v") }))
	wantRefusal("an old gateway at a command", oldGateway.cli("volume", "list"))
	wantRefusal("an old MDS", joinWith(program, withProgram(old, func() *cluster { return clusterUp(t, "--copysets", "3") })))
}

// withProgram has do start its servers and commands from another program.
func withProgram[T any](other string, do func() T) T {
	defer func(present string) { program = present }(program)
	program = other
	return do()
}

// upgradeUnderMixedGateways upgrades one server after the other, below a gateway of each program, each with a verified load.
func upgradeUnderMixedGateways(t *testing.T, old string) {
	c := withProgram(old, func() *cluster { return clusterUp(t, "--copysets", "3", "--mds", "3") })
	oldGateway := withProgram(old, func() *gateway { return c.serve("--owner", "old") })
	newGateway := c.serve("--owner", "new")
	handBackAndForth(t, "old-servers", oldGateway, newGateway)
	loads := []*verifiedLoad{oldGateway.startLoad("load-of-old"), newGateway.startLoad("load-of-new")}
	for _, id := range []string{"cs1", "mds1", "cs2", "mds2", "cs3", "mds3"} {
		c.must("cluster", "stop", id)
		c.must("cluster", "start", id)
		c.awaitHealthy()
		handBackAndForth(t, "after-"+id, oldGateway, newGateway)
		for _, l := range loads {
			l.progress(200)
		}
	}
	for _, l := range loads {
		l.end()
		l.verify(l.g)
	}
	withProgram(old, func() string { return newGateway.must("volume", "list") })
}

// handBackAndForth moves a new volume twice in each direction. Each time, a client in standby follows the owner's
// writes and takes the volume over with its own first write, which fences the former owner.
func handBackAndForth(t *testing.T, volume string, from, to *gateway) {
	t.Logf("volume %s", volume)
	from.must("volume", "create", volume, "--size", "8G")
	owner := marked{from.open(volume), t}
	owner.write(0, 1)
	for round := byte(1); round <= 4; round++ {
		standby, newSegment := marked{to.open(volume), t}, uint64(round)<<30
		standby.want(0, round)
		owner.write(newSegment, round)
		standby.want(newSegment, round)
		standby.write(0, round+1)
		if owner.Write(t.Context(), make([]byte, 4096), 0, 0) == nil {
			t.Fatalf("the former owner still writes after takeover %d", round)
		}
		standby.want(0, round+1)
		owner.Close()
		owner, from, to = standby, to, from
	}
	owner.Close()
}

// replaceGatewayOf checks that an NBD client and a vhost-user guest keep their connections through `serve --replace`.
func replaceGatewayOf(t *testing.T, old string, flags ...string) {
	flags = append(flags, "--nbd-listen", "unix:"+socketDir(t)+"/nbd.sock")
	g := withProgram(old, func() *gateway { return serve(t, nil, flags...) })
	for _, name := range []string{"written", "unwritten", "guest"} {
		g.must("volume", "create", name, "--size", "64M")
	}
	written, unwritten, vm := marked{g.open("written"), t}, marked{g.open("unwritten"), t}, connectGuest(t, g.addVhost("guest"))
	written.write(0, 1)
	unwritten.want(0, 0)
	guestIO(t, vm, []byte("before"))

	serveAt(t, g.control, nil, append(flags, "--replace")...)
	g.wait()
	written.want(0, 1)
	for _, v := range []marked{written, unwritten} {
		v.write(0, 2)
		v.want(0, 2)
	}
	for _, want := range []string{"before", "after"} {
		if got, status := guestIO(t, vm, nil); status != 0 || string(got) != want {
			t.Errorf("the guest reads %q with status %d, want %q", got, status, want)
		}
		if _, status := guestIO(t, vm, []byte("after")); status != 0 {
			t.Errorf("the guest's write has status %d", status)
		}
	}
}
