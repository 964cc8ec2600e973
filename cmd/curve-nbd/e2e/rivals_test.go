//go:build !quick

package e2e

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
)

// TestOfSeveralRestoredMDSOneGoesOn: they are different groups, and know nothing of each other.
func TestOfSeveralRestoredMDSOneGoesOn(t *testing.T) {
	t.Parallel()
	base := t.TempDir()
	dir := func(name string, i int) string { return filepath.Join(base, fmt.Sprint(name, i)) }
	at := []string{freeAddress(t), freeAddress(t), freeAddress(t), freeAddress(t)}
	all := strings.Join(at, ",")
	startMDS := func(name string, i int) *gateway {
		return launch(t, nil, "mds", "--data-dir", dir(name, i), "--listen", at[i], "--copysets", "1")
	}
	mustEnd := func(m *gateway) {
		t.Helper()
		if code := m.wait(); code == 0 || !strings.Contains(m.said(), "follow another MDS of this cluster") {
			t.Fatalf("exit code %d:\n%s", code, m.said())
		}
	}
	first := startMDS("first", 0)
	first.address("mds")
	for i := range 3 {
		launch(t, nil, "chunkserver", "--data-dir", dir("cs", i), "--mds", all, "--listen", freeAddress(t), "--peer-listen", freeAddress(t), "--reserve", "64M")
	}
	first.eventually("the cluster is well", func() bool { return cli(t, nil, "cluster", "status", "--mds", at[0]).code == 0 })
	g := serve(t, nil, "--mds", all, "--nbd-listen", "unix:"+socketDir(t)+"/nbd.sock")
	g.must("volume", "create", "pg", "--size", "4G")
	pg := marked{g.open("pg"), t}
	pg.write(0, 1)

	if o := g.cli("mds", "restore", dir("first", 0), "--data-dir", dir("restored", 0)); o.code != exitBusy {
		t.Errorf("restore from the directory of an MDS that runs: exit code %d: %s", o.code, o.stderr)
	}
	first.stop()
	(&fleet{t: t}).copyDir(dir("first", 0), dir("lost", 0))
	var restoring sync.WaitGroup // each waits to see that no MDS answers
	for _, to := range []string{dir("early", 1), dir("restored", 1), dir("restored", 2), dir("restored", 3)} {
		(&fleet{t: t}).copyDir(dir("first", 0), to+".from")
		restoring.Go(func() {
			if o := g.cli("mds", "restore", to+".from", "--data-dir", to); o.code != 0 {
				t.Error(o.stderr)
			}
		})
	}
	restoring.Wait()
	first = startMDS("first", 0)
	pg.write(1<<30, 2)
	if o := g.cli("mds", "restore", dir("lost", 0), "--data-dir", dir("restored", 0)); o.code != exitBusy {
		t.Errorf("restore beside an MDS that runs: exit code %d: %s", o.code, o.stderr)
	}

	t.Log("one is started beside an MDS that lives")
	mustEnd(startMDS("early", 1))
	g.eventually("the cluster has not noticed", func() bool { return g.cli("cluster", "status", "--mds", at[0]).code == 0 })

	t.Log("it stays out while the other is paused")
	first.standStill()
	mustEnd(startMDS("early", 1))

	t.Log("three more are started")
	left := []*gateway{startMDS("restored", 1), startMDS("restored", 2), startMDS("restored", 3)}
	g.eventually("one of them is left", func() bool {
		left = slices.DeleteFunc(left, func(m *gateway) bool {
			select {
			case <-m.exited:
				mustEnd(m)
				return true
			default:
				return false
			}
		})
		return len(left) == 1
	})
	pg.write(2<<30, 3)

	t.Log("it wakes up")
	first.signal(syscall.SIGCONT)
	mustEnd(first)

	t.Log("the old one comes back while the new one restarts")
	left[0].stop()
	mustEnd(startMDS("lost", 0))
	launch(t, nil, left[0].cmd.Args[1:]...)
	pg.write(3<<30, 4)
	g.stop()
	pg = marked{serve(t, nil, "--mds", all, "--nbd-listen", "unix:"+socketDir(t)+"/nbd.sock").open("pg"), t}
	for i, b := range []byte{1, 2, 3, 4} {
		pg.want(uint64(i)<<30, b)
	}
}
