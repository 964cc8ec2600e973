package kerneltest

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/nbd/kernel"
	"github.com/opencurve/curve-nbd/operate/playground"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// testFreeze: the snapshot has a file that nobody has synced, and needs no recovery.
func testFreeze(t *testing.T) {
	g := startGateway(t)
	dev := g.device("cold", "16M")
	dir := mount(t, "ext4", dev)
	write := func(text string) {
		if err := os.WriteFile(filepath.Join(dir, "file"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("not synced")
	g.starts = true // the command starts its program again
	g.ok("volume", "snapshot", "create", "cold@still", "--freeze")
	g.starts = long
	write("thawed")
	shown := g.ok("map", "cold@still", "--read-only")
	if got := must(t, "debugfs", "-R", "cat file", shown); !strings.Contains(got, "not synced") { // it ignores the journal
		t.Errorf("the snapshot has %q", got)
	}
	if long {
		g.refused(5, "exists", "volume", "snapshot", "create", "cold@still", "--freeze")
		write("thawed after a failure")
		must(t, "mount", "-t", "tmpfs", "over", dir)
		g.refused(1, "mounted over it", "volume", "snapshot", "create", "cold@covered", "--freeze")
		must(t, "umount", dir)
		thawsByItself(t, dev, write)
	}
	must(t, "umount", dir)
	g.ok("unmap", shown)
	g.ok("unmap", dev)
}

// thawsByItself plays a command that hangs while the file system is frozen.
func thawsByItself(t *testing.T, dev string, write func(string)) {
	thaw, err := kernel.System{}.Freeze([]string{os.Getenv("CURVE_NBD"), "hold-frozen"}, []string{dev})
	if err != nil {
		t.Fatal(err)
	}
	write("waits for the limit")
	if err := thaw(); err == nil || !strings.Contains(err.Error(), "thawed after") {
		t.Errorf("thaw after the limit: %v", err)
	}
}

// bank is SQLite in WAL mode. Each transaction moves money between accounts, and has a number.
type bank struct {
	committed atomic.Int64
}

const (
	bankSchema = `PRAGMA journal_mode=WAL;
CREATE TABLE accounts(id INTEGER PRIMARY KEY, balance, note);
CREATE INDEX by_balance ON accounts(balance);
CREATE TABLE transfers(n INTEGER PRIMARY KEY, note);
INSERT INTO accounts SELECT value, 0, randomblob(500) FROM generate_series(0, 999);`
	bankTransfer = `BEGIN;
UPDATE accounts SET balance=balance-%[1]d, note=randomblob(500) WHERE id=%[1]d*37%%1000;
UPDATE accounts SET balance=balance+%[1]d WHERE id=%[1]d*91%%1000;
INSERT INTO transfers VALUES(%[1]d, randomblob(100));
COMMIT; SELECT %[1]d;
`
	bankAudit = `PRAGMA integrity_check; SELECT sum(balance) FROM accounts; SELECT count(*) FROM transfers WHERE n <= %d;`
)

// run commits until ctx ends.
func (b *bank) run(ctx context.Context, file string) error {
	cmd := exec.Command("sqlite3", "-bail", "-cmd", "PRAGMA synchronous=FULL", file)
	cmd.Stderr = os.Stderr
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		return err
	}
	answers := bufio.NewScanner(out)
	pace := time.Tick(100 * time.Millisecond) // the guest has one processor for all
	for n := int64(1); ctx.Err() == nil; n++ {
		fmt.Fprintf(in, bankTransfer, n)
		if !answers.Scan() {
			break
		}
		b.committed.Store(n)
		<-pace
	}
	return errors.Join(in.Close(), cmd.Wait())
}

// bankSnapshot is a snapshot, and what was committed before it began.
type bankSnapshot struct {
	name      string
	committed int64
}

// guestLink is the network device of a guest that has one.
const guestLink = "vec0"

var _ = tier.Add(TestDatabaseSnapshots, tier.Systemd)

// TestDatabaseSnapshots runs testDatabaseSnapshots in a guest, and kills a leader every 20 s meanwhile. The
// guest is too slow for a cluster too. So that runs outside, in a network namespace whose 127.0.0.1 the guest
// reaches in place of its own.
func TestDatabaseSnapshots(t *testing.T) {
	tier.Only(t, tier.Systemd)
	program := os.Getenv("CURVE_NBD_IN_NAMESPACE")
	if program == "" {
		program = filepath.Join(t.TempDir(), "curve-nbd")
		sure(0, need.Program(program))(t)
		cmd := exec.Command("unshare", "--net", os.Args[0], "-test.v", "-test.run="+t.Name())
		cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), "CURVE_NBD_IN_NAMESPACE="+program), os.Stdout, os.Stderr
		if err := cmd.Run(); err != nil {
			t.Fatal(err)
		}
		return
	}
	must(t, "sh", "-ec", `ip link set lo up; ip tuntap add tap0 mode tap; ip address add 10.0.0.1/24 dev tap0
		ip link set tap0 up mtu 1400 gso_max_segs 1 # the guest drops larger packets
		echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet`)
	c := clusterUp(t, filepath.Join(t.TempDir(), "cluster"), program, playground.Options{Copysets: 3, TLS: "off"})
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		t.Run("guest", func(t *testing.T) { inGuest(t, "-n", "tap0", "database") })
	}()
	defer func() { <-ended }()
	for kills, pace := 0, time.Tick(20*time.Second); ; kills++ {
		select {
		case <-ended:
			t.Logf("%d leaders killed", kills)
			return
		case <-pace:
			leader := c.awaitLeader()
			c.kill(leader)
			c.start(leader)
		}
	}
}

// testDatabaseSnapshots makes 100 snapshots of a database on ext4 in 10 minutes, and checks each.
func testDatabaseSnapshots(t *testing.T) {
	const count, snapshotEvery = 100, 6 * time.Second
	must(t, "sh", "-ec", `ip address flush dev lo; ip address add 10.0.0.2/24 dev $0; ip link set $0 up
		echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet; ip route add 127.0.0.1 via 10.0.0.1`, guestLink)
	g := startGateway(t, "--mds", fmt.Sprint("127.0.0.1:", playground.DefaultPort), "--tls", "off")
	dev := g.device("bank", "128M")
	dir := mount(t, "ext4", dev)
	must(t, "sqlite3", filepath.Join(dir, "db"), bankSchema)

	var b bank
	var working sync.WaitGroup
	ctx, stop := context.WithCancel(t.Context())
	defer working.Wait()
	defer stop()
	working.Go(func() {
		if err := b.run(ctx, filepath.Join(dir, "db")); err != nil {
			t.Errorf("the database: %v", err)
		}
	})
	made, began := make(chan bankSnapshot, count), time.Now()
	working.Go(func() {
		defer close(made)
		defer stop()
		for i, pace := 0, time.Tick(snapshotEvery); i < count && ctx.Err() == nil; i++ {
			<-pace
			s := bankSnapshot{fmt.Sprint("bank@", i), b.committed.Load()}
			if o := execute(t, nil, os.Getenv("CURVE_NBD"), "volume", "snapshot", "create", s.name, "--control", g.control); o.code != 0 {
				t.Errorf("%s: %s", s.name, o.errors)
				return
			}
			made <- s
		}
	})
	checked := 0
	for s := range made {
		s.check(t, g)
		checked++
	}
	working.Wait()
	t.Logf("%d snapshots made and checked in %v, during %d commits", checked, time.Since(began), b.committed.Load())
	wantSound(t, dir, dev)
	g.ok("unmap", dev)
}

// check mounts a clone, since both journals have to be replayed.
func (s bankSnapshot) check(t *testing.T, g *gateway) {
	g.ok("volume", "clone", s.name, "check")
	dev, dir := g.ok("map", "check"), t.TempDir()
	must(t, "mount", dev, dir)
	got := strings.Fields(must(t, "sqlite3", filepath.Join(dir, "db"), fmt.Sprintf(bankAudit, s.committed)))
	if want := []string{"ok", "0", fmt.Sprint(s.committed)}; !slices.Equal(got, want) {
		t.Errorf("%s: integrity, sum and transfers are %q, want %q", s.name, got, want)
	}
	must(t, "umount", dir)
	must(t, "e2fsck", "-fn", dev)
	g.ok("unmap", dev)
	g.ok("volume", "rm", "check", "--purge")
}
