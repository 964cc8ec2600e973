//go:build !race

// The simulation has one goroutine, and with the race detector it would take many minutes.

package cluster_test

import (
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/tier"
)

const largeDisk = 8e12

// TestGrowthTo300Disks begins with the defaults on three disks. Disks are added whenever the cluster is 60 % full, or
// all at once.
func TestGrowthTo300Disks(t *testing.T) {
	tier.SkipQuick(t) // it simulates 2,900 copysets
	for name, stages := range map[string][]int{"in stages": {3, 4, 6, 12, 24, 25}, "at once": {25}} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, byDefault)
			s.chunk = 2 << 30
			s.addMachines(3, 1, largeDisk)
			s.wantCopysets("at first", 29)
			s.fillTo(0.6)
			for machine := range 3 {
				s.addDisks(machine+1, 11, largeDisk)
			}
			for _, machines := range stages {
				s.addMachines(machines-s.machines, 12, largeDisk)
				s.wantCopysets("after more disks", len(s.disks)*29/3)
				s.fillTo(0.6)
				s.wantEven("data", (*siteDisk).used, 0.1)
			}
			s.settle(leadersRest)
			s.wantEven("leaders", (*siteDisk).leads, 0.2)
			t.Logf("%d TB were moved; the MDS needs %d MiB of heap for the cluster", s.moved/1e12, s.heapOfMDS()>>20)
			took := s.repair("node7", 100<<20)
			t.Logf("a lost machine is repaired in %v", took)
			if took > time.Hour {
				t.Error("want an hour at most")
			}
			s.wantCopysets("after the repair", 2900)
		})
	}
}

// fillTo writes until a part of all space is used. The scheduler works meanwhile.
func (s *site) fillTo(part float64) {
	const steps = 4
	left := int64(0)
	for _, d := range s.disks {
		left += int64(part*float64(d.size)) - d.used()
	}
	for range steps {
		for range left / steps / (3 * 64 * s.chunk) {
			s.write(1)
		}
		s.settle(replicasRest)
	}
}

// heapOfMDS starts another MDS on the same metadata, and measures it once all disks have reported.
func (s *site) heapOfMDS() int64 {
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before := heap()
	s.restart(byDefault)
	s.settle(replicasRest)
	return heap() - before
}

// repair loses a machine, and returns the time from the first copy to the end of the last one. Each copy has the same
// speed, in bytes a second, and a round stands for a minute.
func (s *site) repair(machine string, speed int64) (took time.Duration) {
	defer func(step int64) { s.step = step }(s.step)
	s.step = 60 * speed
	for _, d := range s.disks {
		d.dead = d.Zone == machine
	}
	for range 1000 {
		s.round()
		degraded, copying := false, false
		for _, g := range s.groups {
			lost := slices.ContainsFunc(g.voters, s.isDead)
			degraded, copying = degraded || lost, copying || lost && g.copied > 0
		}
		if took > 0 || copying {
			took += time.Minute
		}
		if !degraded {
			return took
		}
	}
	s.t.Fatal("the repair does not end")
	return 0
}
