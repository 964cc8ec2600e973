//go:build !quick

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/testkit/faults"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// database is PostgreSQL on ext4 on the volume "db" of a gateway.
type database struct {
	t            *testing.T
	dir, sockets string
	server       *gateway
	unmount      func()
}

// command runs a program of PostgreSQL, which refuses to be root.
func (d *database) command(name string, args ...string) *exec.Cmd {
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/" + name)
	if len(found) == 0 {
		need.Missing(d.t, "install postgresql")
	}
	cmd := exec.Command(found[0], args...)
	cmd.Dir, cmd.Env = "/", []string{"PGDATA=" + d.dir + "/data", "PGHOST=" + d.sockets, "PGDATABASE=postgres", "PGUSER=nobody", "TZ=UTC"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	return cmd
}

func (d *database) must(name string, args ...string) string {
	d.t.Helper()
	o := finish(d.t, d.command(name, args...))
	wantExit(d.t, o, 0, "")
	return strings.TrimSpace(o.stdout)
}

func startDatabase(g *gateway, volume string, format bool) *database {
	t, fuseDir := g.t, g.t.TempDir()
	d := &database{t: t, dir: socketDir(t), sockets: socketDir(t)}
	fuse, file := start(t, exec.Command("nbdfuse", fuseDir, "nbd+unix:///"+volume+"?socket="+g.unixExport(volume).Address)), fuseDir+"/nbd"
	d.unmount = sync.OnceFunc(func() {
		runTool(t, "umount", "--lazy", d.dir)
		runTool(t, "umount", "--lazy", fuseDir)
		fuse.wait()
	})
	fuse.awaitFile(file)
	t.Cleanup(d.unmount)
	if format {
		tool(t, "", "mkfs.ext4", "-q", "-E", "root_owner=65534:65534", file)
	}
	tool(t, "", "mount", "-t", "ext4", "-o", "loop", file, d.dir)
	must(t, os.Chmod(d.sockets, 0o777))
	if format {
		d.must("initdb", "--data-checksums")
	}
	must(t, os.RemoveAll(d.dir+"/data/postmaster.pid")) // It is that of another site, which here shares the process ids.
	d.server = start(t, d.command("postgres", "-k", d.sockets, "-h", "", "-c", "restart_after_crash=off"))
	d.server.awaitLog("ready to accept connections")
	return d
}

func (d *database) stop() {
	_ = d.server.cmd.Process.Signal(syscall.SIGINT) // It has ended by itself if its disk is gone.
	d.server.wait()
	d.unmount()
}

// transactions checks the tables, the indexes and pgbench's balances, and returns how many transactions the database has.
func (d *database) transactions() int {
	d.t.Helper()
	d.must("pg_amcheck", "--install-missing", "--heapallindexed")
	n, err := strconv.Atoi(d.must("psql", "-Atc", `select count(*) from pgbench_history having sum(delta) = all (values
		((select sum(abalance) from pgbench_accounts)), ((select sum(tbalance) from pgbench_tellers)), ((select sum(bbalance) from pgbench_branches)))`))
	if err != nil {
		d.t.Fatal("the balances differ")
	}
	return n
}

// committedBefore counts the transactions in pgbench's log that had ended at a time.
func committedBefore(t *testing.T, dir string, at time.Time) (n int) {
	logs, _ := filepath.Glob(dir + "/log.*")
	text, err := os.ReadFile(logs[0])
	must(t, err)
	for line := range strings.Lines(string(text)) {
		if ended, _ := strconv.ParseInt(strings.Fields(line)[4], 10, 64); ended < at.Unix() {
			n++
		}
	}
	return n
}

var _ = tier.Add(TestDatabaseOutlivesItsSite, tier.Faults)

// Site A is a data directory, and site B a cluster.
func TestDatabaseOutlivesItsSite(t *testing.T) {
	need.LoopDevices(t)
	need.Tools(t, "mkfs.ext4", "nbdfuse")
	mds, _, err := clusterUp(t, "--copysets", "3").Servers()
	must(t, err)
	a, b, wan := newMirrorSite(t, "--data-dir", t.TempDir()), newMirrorSite(t, "--mds", mds[0].Address), faults.NewNetwork(1)
	defer wan.Close()
	wan.Set(faults.Anyone, faults.Anyone, faults.Rule{Delay: 25 * time.Millisecond})
	for _, s := range []*mirrorSite{a, b} {
		proxy, err := wan.Listen("site", s.listens)
		must(t, err)
		s.listens = proxy.Addr()
	}
	b.mustAll("volume allow db --client other-site --create")
	a.mustAll("volume create db 2G", "volume allow db --client other-site", "volume mirror set db --every 2s --to "+b.uri("db"))
	b.mustAll("volume mirror set db --to " + a.uri("db"))
	first := startDatabase(a.gateway, "db", true)
	first.must("pgbench", "--initialize", "--scale", inForm("2", "10"))
	load := start(t, first.command("pgbench", "--client=2", "--rate=200", "--time=3600", "--log", "--log-prefix="+first.sockets+"/log"))
	for range inForm(2, 8) {
		b.eventually("no round begins", func() bool { return b.mirror("db").Running })
		wan.Cut(faults.Anyone, "site")
		cut := time.Now().UTC().Format(time.RFC3339)
		b.eventually("the mirror does not go on", func() bool { return b.mirror("db").SyncedAt > cut })
	}

	// A round at this rate cannot end, and has written a part when it reports its first checkpoint.
	a.mustAll("volume mirror set db --bps 8K")
	b.eventually("no round is half done", func() bool { m := b.mirror("db"); return m.Running && m.SentBytes > 0 && *m.LagSeconds > 10 })
	a.killAndWait()
	first.stop()
	load.wait()
	lost, err := time.Parse(time.RFC3339, mustJSON[api.Mirror](b.gateway, "volume", "mirror", "promote", "db", "--force").LostSince)
	must(t, err)
	second := startDatabase(b.gateway, "db", false)
	has, promised, all := second.transactions(), committedBefore(t, first.sockets, lost), committedBefore(t, first.sockets, time.Now().Add(time.Second))
	t.Logf("site B has %d of %d transactions, and has promised %d", has, all, promised)
	if has < promised || promised == 0 {
		t.Fatal("transactions from before the named time are lost")
	}

	a.gateway = a.serveAgain()
	kept := mustJSON[api.Mirror](a.gateway, "volume", "mirror", "demote", "db", "--force").Kept
	b.mustAll("volume mirror sync db")
	second.must("pgbench", "--no-vacuum", "--transactions=500")
	second.stop()
	began := time.Now()
	b.mustAll("volume mirror demote db")
	a.mustAll("volume mirror promote db")
	t.Logf("the planned switch took %v", time.Since(began))
	if longFaults && time.Since(began) >= 5*time.Second {
		t.Error("that is too long")
	}
	a.mustAll("volume clone db@" + kept + " salvage")
	third, salvage := startDatabase(a.gateway, "db", false), startDatabase(a.gateway, "salvage", false)
	if now, diverged := third.transactions(), salvage.transactions(); now != has+500 || diverged < all {
		t.Errorf("site A has %d transactions, want %d; its diverged state has %d, want %d", now, has+500, diverged, all)
	}
	third.stop()
	salvage.stop()
}
