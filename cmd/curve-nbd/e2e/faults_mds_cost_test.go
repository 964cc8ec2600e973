//go:build !quick

package e2e

import (
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestOpenVolumeMissesNoMDS, tier.Faults)

// TestOpenVolumeMissesNoMDS has the MDS that leads end, hang and hand over. The long form judges the gaps
// between completed requests.
func TestOpenVolumeMissesNoMDS(t *testing.T) {
	const noticeable = 200 * time.Millisecond // half of what it takes to replace an MDS that hangs
	parallelInShortForm(t)
	c := clusterUp(t, "--mds", "3", "--copysets", "3")
	u := &mdsUsers{c: c, t: t}
	load := c.serve().startLoad("busy")
	load.g.eventually("the volume has its segment", func() bool { return completed(load.meter) > 100 })
	faults := []struct {
		name string
		do   func(leader mdsLeader)
	}{
		{"no fault", func(mdsLeader) { time.Sleep(500 * time.Millisecond) }},
		{"killed", func(leader mdsLeader) {
			c.kill(leader.ID)
			u.awaitLeaderBut(leader.ID)
			c.must("cluster", "start", leader.ID)
		}},
		{"stopped", func(leader mdsLeader) {
			u.signal(leader.PID, syscall.SIGSTOP)
			u.awaitLeaderBut(leader.ID)
			u.signal(leader.PID, syscall.SIGCONT)
		}},
		{"handed over", func(mdsLeader) {
			load.g.eventually("another one leads", func() bool { return c.cli("mds", "transfer").code == 0 })
		}},
	}
	for range scaled(1, 10) {
		for _, fault := range faults {
			c.awaitHealthy()
			load.meter.Mark(fault.name)
			fault.do(u.leader())
			load.progress(100)
		}
	}
	load.end()
	for _, fault := range faults {
		stalls := load.meter.Stalls().Only(fault.name)
		t.Logf("%s: %v", fault.name, stalls)
		if longFaults && stalls.Longest > noticeable {
			t.Errorf("%s: want no gap above %v", fault.name, noticeable)
		}
	}
}

var _ = tier.Add(TestIdleMDSCostsLittle, tier.Faults)

func TestIdleMDSCostsLittle(t *testing.T) {
	tier.Only(t, tier.Faults) // it measures
	const idle = 30 * time.Second
	// Only anonymous memory counts. The pages of the program file are shared by all servers of a machine, and
	// how many of them are mapped depends on the size of the program and on the kernel's readahead.
	usage := func(pid int) (cpuSeconds float64, mib uint64) {
		p, err := procfs.NewProc(pid)
		must(t, err)
		stat, err := p.Stat()
		must(t, err)
		status, err := p.NewStatus()
		must(t, err)
		return stat.CPUTime(), status.RssAnon >> 20
	}
	all := clusterUp(t, "--mds", "3").awaitHealthy().MDS
	before := make([]float64, len(all))
	for i, m := range all {
		before[i], _ = usage(m.PID)
	}
	time.Sleep(idle)
	for i, m := range all {
		cpuSeconds, mib := usage(m.PID)
		t.Logf("%s, %s: %.1f %% of a core, %d MiB", m.ID, m.State, 100*(cpuSeconds-before[i])/idle.Seconds(), mib)
		if mib > 16 {
			t.Error("want up to 16 MiB")
		}
	}
}
