//go:build !quick

package e2e

import (
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

func smallDisk(t *testing.T) string {
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=512m"); err != nil {
		need.Missing(t, "cannot mount a disk: %v", err)
	}
	t.Cleanup(func() { must(t, syscall.Unmount(dir, syscall.MNT_DETACH)) })
	return dir
}

// measuredVolume is the volume "db" in the default pool of a cluster, with a gateway of its own.
type measuredVolume struct {
	gateway *gateway
	// pids are the processes that serve it: the gateway, the MDS and the pool's chunkservers.
	pids []int
}

// newMeasuredVolume needs a cluster that has no second pool yet.
func newMeasuredVolume(c *cluster) measuredVolume {
	g, status := c.serve(), c.awaitHealthy()
	g.must("volume", "create", "db", "1G")
	v := measuredVolume{g, []int{g.cmd.Process.Pid, status.MDS[0].PID}}
	for _, s := range status.Chunkservers {
		v.pids = append(v.pids, s.PID)
	}
	return v
}

type writeCost struct {
	p99        time.Duration
	cpuSeconds float64
}

func (v measuredVolume) write(lasts time.Duration) writeCost {
	before := v.cpuSeconds()
	p99, _ := writeLatencies(v.gateway.t, v.gateway.steadyWrites("db", lasts))
	return writeCost{p99, v.cpuSeconds() - before}
}

func (v measuredVolume) cpuSeconds() (sum float64) {
	for _, pid := range v.pids {
		p, err := procfs.NewProc(pid)
		must(v.gateway.t, err)
		stat, err := p.Stat()
		must(v.gateway.t, err)
		sum += stat.CPUTime()
	}
	return sum
}

var _ = tier.Add(TestTroubleOfOnePoolLeavesTheOtherAlone, tier.Faults)

// The p99 of a healthy volume on a virtual machine can triple from one minute to the next, so an earlier measurement is
// no baseline. The baseline is a control: a cluster with one pool, which has the same load at the same time. A server that
// spins would slow both clusters alike, so their CPU times are compared too.
func TestTroubleOfOnePoolLeavesTheOtherAlone(t *testing.T) {
	parallelInShortForm(t)
	need.Tools(t, "fio", "strace")
	c := clusterUp(t, "--copysets", "3")
	db, control := newMeasuredVolume(c), newMeasuredVolume(clusterUp(t, "--copysets", "3"))
	disks := c.addBulkPool(smallDisk(t), smallDisk(t), smallDisk(t))
	g, round := db.gateway, inForm(time.Second, 5*time.Second)
	g.mustAll("volume create archive 1G --pool bulk", "volume create filler 1G --pool bulk")
	// judge compares db with the control, while a client tries to use archive.
	judge := func(state string, archiveWorks bool) {
		var p99s, cpus []float64
		for range inForm(1, 7) {
			beside := g.steadyWrites("archive", round, "--iodepth=16")
			must(t, beside.Start())
			var got, usual writeCost
			var loads sync.WaitGroup
			loads.Go(func() { usual = control.write(round) })
			loads.Go(func() { got = db.write(round) })
			loads.Wait()
			if !archiveWorks {
				_ = beside.Process.Kill()
			}
			if err := beside.Wait(); err != nil && archiveWorks {
				t.Errorf("%s: fio on archive: %v", state, err)
			}
			t.Logf("%s: the p99 is %v, and that of the control %v", state, got.p99, usual.p99)
			p99s, cpus = append(p99s, got.p99.Seconds()/usual.p99.Seconds()), append(cpus, got.cpuSeconds/usual.cpuSeconds)
		}
		slices.Sort(p99s)
		slices.Sort(cpus)
		t.Logf("the other pool is %s: as multiples of the control's, the p99 is %.2f, and the CPU time %.2f", state, p99s, cpus)
		if median := len(p99s) / 2; longFaults && max(p99s[median], cpus[median]) > 1.5 {
			t.Errorf("while the other pool is %s, a median is above 1.5", state)
		}
	}
	judge("healthy", true)
	slow := func(d *poolDisk) {
		const syncs = "fsync,fdatasync,pwritev2"
		d.restart("strace", "-D", "-f", "--seccomp-bpf", "-o", os.DevNull, "-e", "trace="+syncs, "-e", "inject="+syncs+":delay_exit=20000")
	}

	slow(disks[0])
	g.eventually("health names no slow disk", func() bool {
		return strings.Contains(g.cli("health", "-o", "json").stdout, "chunkserver cs4 is unstable: the disk is slow")
	})
	slow(disks[1])
	slow(disks[2])
	c.await("a pool that is slow as a whole is healthy", func(v clusterJSON) bool { return len(v.In("bulk").Copysets) > 0 && len(v.Reasons) == 0 })
	judge("slow", true)

	for _, d := range disks {
		d.restart()
	}
	if o := finish(t, g.fioOn("filler", "--rw=write", "--bs=1m", "--size=1g")); o.code == 0 {
		t.Fatal("the pool has taken more than its disks hold")
	}
	g.eventually("health names no full pool", func() bool { return strings.Contains(g.cli("health", "-o", "json").stdout, `"type": "pool"`) })
	wantExit(t, g.cli("volume", "move", "db", "--pool", "bulk"), exitFailure, "no room")
	judge("full", false)

	for _, d := range disks {
		d.killAndWait()
	}
	judge("stopped", false)
	g.eventually("a move is not refused for the stopped disks", func() bool {
		o := g.cli("volume", "move", "db", "--pool", "bulk")
		return o.code == exitBusy && strings.Contains(o.stderr, "start its chunkservers")
	})
	g.mustAll("volume create later 1G", "volume snapshot create db@s")
	marked{g.open("later"), t}.write(0, 1)
}
