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
	g.ok("volume", "snapshot", "create", "cold@still", "--freeze")
	write("thawed")
	shown := strings.TrimSpace(g.ok("map", "cold@still", "--read-only"))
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
		if fmt.Fprintf(in, bankTransfer, n); !answers.Scan() {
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

// testDatabaseSnapshots makes 100 snapshots of a database on ext4 in 10 minutes, while a leader is killed
// every 20 s.
func testDatabaseSnapshots(t *testing.T) {
	const count, snapshotEvery, killEvery = 100, 6 * time.Second, 20 * time.Second
	c := startCluster(t)
	g := startGateway(t, "--mds", c.mds)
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
	made, began, kills := make(chan bankSnapshot, count), time.Now(), 0
	working.Go(func() {
		for pace := time.Tick(killEvery); ctx.Err() == nil; <-pace {
			leader := c.awaitLeader()
			c.kill(leader)
			c.start(leader)
			kills++
		}
	})
	working.Go(func() {
		defer close(made)
		defer stop()
		for i, pace := 0, time.Tick(snapshotEvery); i < count && ctx.Err() == nil; i++ {
			<-pace
			s := bankSnapshot{fmt.Sprint("bank@", i), b.committed.Load()}
			g.ok("volume", "snapshot", "create", s.name)
			made <- s
		}
		t.Logf("the snapshots took %v", time.Since(began))
	})
	checked := 0
	for s := range made {
		s.check(t, g)
		checked++
	}
	working.Wait()
	t.Logf("%d snapshots checked, %d commits, %d leaders killed", checked, b.committed.Load(), kills)
	wantSound(t, dir, dev)
	g.ok("unmap", dev)
}

// check mounts a clone, since both journals have to be replayed.
func (s bankSnapshot) check(t *testing.T, g *gateway) {
	g.ok("volume", "clone", s.name, "check")
	dev, dir := strings.TrimSpace(g.ok("map", "check")), t.TempDir()
	must(t, "mount", dev, dir)
	got := strings.Fields(must(t, "sqlite3", filepath.Join(dir, "db"), fmt.Sprintf(bankAudit, s.committed)))
	if want := []string{"ok", "0", fmt.Sprint(s.committed)}; !slices.Equal(got, want) {
		t.Errorf("%s: integrity, sum and transfers are %q, want %q", s.name, got, want)
	}
	must(t, "umount", dir)
	must(t, "e2fsck", "-fn", dev)
	g.ok("unmap", dev)
	g.ok("volume", "rm", "check", "--purge")
	t.Logf("%s has its %d commits", s.name, s.committed)
}
