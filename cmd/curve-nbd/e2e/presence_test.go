package e2e

import (
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestMapsStartOneGatewayAndStopEndsIt, tier.Quick)

func TestMapsStartOneGatewayAndStopEndsIt(t *testing.T) {
	t.Parallel()
	g := &gateway{t: t, control: "unix:" + filepath.Join(socketDir(t), "c")}
	wantExit(t, g.cli("unmap", "cbd:pool//absent_alice_"), exitNotFound, "is not mapped")
	wantExit(t, g.cli("stop"), 6, "no gateway answers")
	t.Cleanup(func() { g.must("stop", "--missing-ok") })
	var all sync.WaitGroup
	said := make([]string, 4)
	for i := range said {
		all.Go(func() {
			o := cli(t, []string{"CURVE_CONTROL=" + g.control, "CURVE_MEMORY=true"}, "map", "absent", "--device", "/dev/none")
			said[i] = o.stderr
			if o.code != exitUsage { // the gateway's answer, before it would load the driver
				t.Errorf("exit code %d: %s", o.code, o.stderr)
			}
		})
	}
	all.Wait()
	if n := strings.Count(strings.Join(said, ""), "started a gateway"); n != 1 {
		t.Errorf("%d gateways were started: %q", n, said)
	}
	g.must("stop")
	wantExit(t, g.cli("status"), 6, "no gateway answers")
}

var _ = tier.Add(TestSlowGatewayIsNotTakenForNone, tier.Quick)

func TestSlowGatewayIsNotTakenForNone(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--data-dir", t.TempDir())
	g.standStill()
	typo := launch(t, nil, "serve", "--replace", "--control", g.control, "--data-dir", t.TempDir())
	typo.awaitLog("starting")
	late := time.After(1500 * time.Millisecond)
	for _, words := range []string{"map v", "unmap v --missing-ok", "unmap --all --missing-ok", "list-mapped", "stop --missing-ok"} {
		wantExit(t, g.cli(append(strings.Fields(words), "--control-timeout=100ms")...), 6, "did not answer in time")
	}
	if o := g.cli("doctor", "--timeout=100ms"); o.code == 0 || !strings.Contains(o.stdout, "not checked") {
		t.Errorf("doctor: exit code %d: %s", o.code, o.stdout)
	}
	<-late
	g.signal(syscall.SIGCONT)
	typo.awaitLog("the running gateway serves other volumes")
	g.must("volume", "list")
}
