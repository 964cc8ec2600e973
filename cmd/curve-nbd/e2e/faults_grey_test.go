//go:build !quick

package e2e

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/testkit/faults"
)

// smallestMTU is what every network carries, and less than a write to a follower.
const smallestMTU = 1280

// testGreyNetwork: all servers are alive, but not everything gets through to everybody. IO must go on
// while that lasts, and operators are told.
func testGreyNetwork(f *fleet, g *gateway) {
	load := f.load(g)
	ways := []struct {
		name   string
		begin  func(leader *fleetServer)
		says   string // `cluster status`, of the leader; "" if it may find out only while requests wait
		health string // "" if the gateway has no problem
	}{
		{"out of the gateway's reach", func(leader *fleetServer) { f.net.Block("gateway", leader.name) },
			"%s gives no answer to gateway", "%s works, but is not reached from here"},
		{"large packets to and from the leader vanish", func(leader *fleetServer) {
			for _, s := range f.byName() {
				if s != leader {
					f.net.Set(leader.name, s.name, faults.Rule{MTU: smallestMTU})
					f.net.Set(s.name, leader.name, faults.Rule{MTU: smallestMTU})
				}
			}
		}, "on %s lack", ""},
		// A new connection works, until it is used.
		{"large packets from the gateway to the leader vanish", func(leader *fleetServer) {
			f.net.Set("gateway", leader.name, faults.Rule{MTU: smallestMTU})
		}, "", ""},
	}
	for range scaled(1, 2) {
		for _, way := range ways {
			f.awaitHealthy()
			leader := f.gather()
			load.meter.Mark(way.name)
			way.begin(leader)
			load.progress(200)
			if way.says != "" {
				f.awaitProblem(fmt.Sprintf(way.says, leader.id.Name()))
			}
			if way.health != "" {
				g.awaitHealth(fmt.Sprintf(way.health, leader.id.Name()))
			}
			// A copyset that nobody happened to use has kept its leader.
			load.meter.Mark("healed")
			f.net.Heal()
			load.progress(100)
			f.awaitProblem("")
			g.awaitHealth("")
			load.meter.Mark("calm")
		}
	}
	load.end()
	for _, way := range ways {
		checkStalls(f.t, load.meter, bound{way.name, 0, 5 * time.Second})
	}
}

// testFlappingLink: the link to one server fails again and again, and each time that server leads again. Clients
// must not wait longer each time.
func testFlappingLink(f *fleet, g *gateway) {
	load := f.load(g)
	leader := f.gather()
	small := faults.Rule{MTU: smallestMTU}
	ways := []struct {
		name  string
		begin func()
	}{
		{"out of the gateway's reach again", func() { f.net.Block("gateway", leader.name) }},
		{"large packets from the gateway vanish again", func() { f.net.Set("gateway", leader.name, small) }},
		{"large packets to the followers vanish again", func() {
			for _, s := range f.byName() {
				f.net.Set(leader.name, s.name, small)
			}
		}},
	}
	for range scaled(1, 1) {
		for _, way := range ways {
			f.awaitHealthy()
			f.gatherAt(leader)
			load.progress(200)
			load.meter.Mark(way.name)
			way.begin()
			load.progress(200)
			load.meter.Mark("healed")
			f.net.Heal()
			g.awaitHealth("")
		}
	}
	load.end()
	for _, way := range ways {
		checkStalls(f.t, load.meter, bound{way.name, 0, 5 * time.Second})
	}
}

// testFullLeader: the disk of the leader is full, and two others have room.
func testFullLeader(f *fleet, g *gateway) {
	load := f.load(g)
	f.awaitHealthy()
	leader := f.gather()
	roomy := leader.args
	leader.args = func(s *fleetServer) []string { return append(roomy(s), "--reserve", "1000T") }
	load.meter.Mark("restart with a full disk")
	f.terminate(leader)
	f.start(leader)
	f.awaitProblem("chunkserver " + leader.id.Name() + " is unstable: disk full")
	f.await("it to lead, whom nobody would choose", func(context.Context) bool {
		return cli(f.t, nil, "leader", "transfer", "--mds", f.mds.listen, "--copyset", "1", "--to", leader.id.Name()).code == 0
	})
	load.progress(200)
	leader.args = roomy
	f.terminate(leader)
	f.start(leader)
	f.awaitProblem("")
	load.end()
}

// awaitProblem waits until `cluster status` names a problem, or none for "", and wants it to say all
// that an operator needs.
func (f *fleet) awaitProblem(says string) {
	f.t.Helper()
	var status topology.Status
	f.await(fmt.Sprintf("the problem %q", says), func(ctx context.Context) bool {
		status = topology.Look(ctx, f.meta, nil, topology.At([]string{f.mds.listen}), nil)
		if says == "" {
			return status.Err == nil && len(status.Problems) == 0
		}
		i := slices.IndexFunc(status.Problems, func(p topology.Problem) bool { return strings.Contains(p.What, says) })
		if i < 0 {
			return false
		}
		if p := status.Problems[i]; p.Since == "" || p.Means == "" || p.Do == "" {
			f.t.Errorf("a problem without a time, a meaning or help: %+v", p)
		}
		return true
	})
}
