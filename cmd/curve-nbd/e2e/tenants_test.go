//go:build !quick

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// remoteAs returns the variables with which commands call the API of a gateway, with a new certificate.
func (g *gateway) remoteAs(role, name string) []string {
	dir := filepath.Join(g.t.TempDir(), name)
	g.must("cert", "server", name, "--role", role, "--to", dir)
	return []string{"CURVE_CONTROL=" + g.address("api"), "CURVE_TLS_DIR=" + dir}
}

func TestCreationsRaceForOneQuotaThroughAFailover(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--mds", "3", "--chunkservers", "3")
	one, two := c.serve("--api-listen", "127.0.0.1:0"), c.serve("--api-listen", "127.0.0.1:0")
	for round := range 3 {
		tenant := fmt.Sprint("race", round)
		one.must("tenant", "set", tenant, "--quota", "7G")
		callers := [][]string{one.remoteAs("tenant", tenant+".one"), two.remoteAs("tenant", tenant+".two")}
		leader := (&mdsUsers{c: c, t: t}).awaitLeaderBut("")
		var made atomic.Int32
		var racing sync.WaitGroup
		for i := range 20 {
			racing.Go(func() {
				o := outcome{code: exitNoServer}
				for o.code == exitNoServer { // The creation may have taken effect.
					o = cli(t, callers[i%2], "volume", "create", fmt.Sprint(tenant, "/v", i), "1G")
				}
				if o.code != 0 && o.code != exitExists {
					if !strings.Contains(o.stderr, "the quota of "+tenant+" is 7GiB") {
						t.Errorf("a creation says %s", o.stderr)
					}
				} else if made.Add(1) == 1 {
					_ = syscall.Kill(leader.PID, syscall.SIGKILL)
				}
			})
		}
		racing.Wait()
		if listed := mustJSON[[]api.Volume](two, "volume", "list", tenant); made.Load() != 7 || len(listed) != 7 {
			t.Errorf("%d creations have succeeded, and %d volumes exist; want 7", made.Load(), len(listed))
		}
		(&mdsUsers{c: c, t: t}).awaitLeaderBut(leader.ID)
		c.must("cluster", "start", leader.ID)
		c.awaitHealthy()
	}
}

func TestCommandsWorkThroughTheAPI(t *testing.T) {
	t.Parallel()
	g := clusterUp(t, "--chunkservers", "1").serve("--api-listen", "127.0.0.1:0")
	g.must("backup", "target", "add", "nas", t.TempDir())
	admin, tenant, viewer := g.remoteAs("admin", "api-admin"), g.remoteAs("tenant", "acme"), g.remoteAs("viewer", "api-viewer")
	expect := func(as []string, code int, says string, lines ...string) {
		t.Helper()
		for _, line := range lines {
			o := cli(t, as, strings.Fields(line)...)
			if said := o.stdout + o.stderr; o.code != code || !strings.Contains(said, says) || &as[0] == &tenant[0] && strings.Contains(said, "secret") {
				t.Errorf("%s: exit code %d, want %d and %q: %s", line, o.code, code, says, said)
			}
		}
	}
	expect(admin, 0, "", "tenant set acme --quota 1G --iops 5000 --backup-to nas", "volume create secret 1M", "volume clone secret acme/gift",
		"target create iqn.2027-01.test:t", "lun add iqn.2027-01.test:t secret", "status", "health", "key status", "tenant list --measure")
	expect(tenant, 0, "", "volume create acme/db 64M --block-size 4096", "volume resize acme/db 128M", "volume info acme/gift", "volume du acme/db",
		"volume snapshot create acme/db@a", "volume snapshot list", "volume snapshot diff acme/db@a", "volume snapshot rollback acme/db@a",
		"volume clone acme/db@a acme/c", "volume flatten acme/c", "volume clone acme/db acme/full --full", "volume rename acme/c acme/d", "volume rm acme/d",
		"volume recycled", "volume recover acme/d", "volume rm acme/d --purge", "volume allow acme/ --client acme.vm", "volume allowed",
		"volume disallow acme/ --client acme.vm", "volume clients acme/db", "volume disconnect acme/db", "backup target list", "backup create acme/db --to nas",
		"backup list nas", "backup verify nas", "backup restore nas acme/db/latest acme/back", "backup restore nas acme/db/latest acme/lazy --lazy",
		"backup prune nas", "volume schedule set acme/ --every 1000h --keep-last 2 --to nas", "volume schedule list", "volume schedule rm acme/ --to nas",
		"volume snapshot lock acme/db@a --for 1s", "task list", "iostat")
	expect(admin, 0, "", "volume schedule set acme/db --every 1000h --keep-last 3 --to nas", "volume schedule set acme/db --every 2000h --keep-last 1 --to nas:acme")
	expect(tenant, 0, "ends the schedule that made backups to nas:acme", "volume schedule rm acme/db --to nas")
	expect(tenant, 0, "acme", "volume list", "tenant list", "df", "events")
	expect(tenant, exitNotFound, "only names that begin with acme/", "volume info other", "volume create db 1M", "volume clone other acme/x")
	expect(tenant, exitFailure, "the quota of acme", "volume create acme/large 1G")
	expect(tenant, exitFailure, "may not", "volume create acme/fast 1M --iops 9999", "tenant set acme --quota 0", "status")
	expect(viewer, 0, "secret", "volume list", "events")
	expect(viewer, exitFailure, "may not", "volume rm acme/db")
	file := filepath.Join(t.TempDir(), "image")
	expect(admin, exitUsage, "the gateway's own machine", "volume export acme/db "+file, "volume import "+file+" acme/new", "map acme/db", "stop")
	expect(admin, exitFailure, "only by the name of a target", "backup create acme/db --to "+file)
	expect(admin, 0, "tenant acme", "events")
}

func TestPageAndMetricsShowWhatATenantUses(t *testing.T) {
	t.Parallel()
	g := servePage(t, "--nbd-listen", "unix:"+socketDir(t)+"/nbd")
	g.must("tenant", "set", "acme", "--quota", "8G")
	g.must("volume", "create", "acme/db", "2G")
	g.writeMarked("acme/db", 0)
	g.must("tenant", "list", "--measure")
	b := openPage(g)
	b.visit("tenants", "acme")
	b.showsCell("acme", "Volumes", "1 of 1,000")
	b.lacks("tbody", "unknown")
	g.eventually("the metrics lack the tenant", func() bool {
		text := b.resolve(`fetch("/metrics").then((answer) => answer.text())`)
		return strings.Contains(text, `curve_tenant_promised_bytes{tenant="acme"} 2.147483648e+09`) && strings.Contains(text, `curve_tenant_used_bytes{tenant="acme"}`)
	})
}

var _ = tier.Add(TestFirstTenantWaitsForTheUpgradeOfTheMDS, tier.Faults)

// TestFirstTenantWaitsForTheUpgradeOfTheMDS changes program, so it must not be parallel.
func TestFirstTenantWaitsForTheUpgradeOfTheMDS(t *testing.T) {
	tier.Only(t, tier.Faults) // it builds another program
	old := buildCommit(t, lastRelease)
	must(t, os.Symlink(sharedTLSDir(), filepath.Join(filepath.Dir(old), "tls")))
	c := withProgram(old, func() *cluster { return clusterUp(t, "--copysets", "1") })
	oldGateway, g := withProgram(old, func() *gateway { return c.serve("--owner", "old") }), c.serve("--owner", "new")
	wantSaid(t, g.cli("tenant", "set", "acme", "--quota", "1G"), exitFailure, "upgrade every MDS first")
	c.must("cluster", "stop", "mds1")
	c.must("cluster", "start", "mds1")
	g.eventually("the tenant is refused", func() bool { return g.cli("tenant", "set", "acme", "--quota", "1G").code == 0 })
	wantSaid(t, oldGateway.cli("volume", "create", "acme/large", "2G"), exitFailure, "the quota of acme")
}
