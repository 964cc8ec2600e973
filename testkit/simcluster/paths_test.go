//go:build planted && !race

package simcluster

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/nvme/nvmetest"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/curvetest"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func onFabric(t *testing.T, units int, test func(*fabric) error) {
	t.Helper()
	planted.Simulate()
	virtual.Run(t, func(t *testing.T) {
		n := &nemesis{cluster: newCluster(*firstSeed, "", t.TempDir()), copysets: firstCopysets}
		n.firstServers, n.offlineAfter, n.leaseTTL = 3, time.Hour, time.Hour
		defer n.close()
		if err := cmp.Or(n.startSettled(), withFabric(*firstSeed, clusterSite{n}, units, test)); err != nil {
			t.Error(err)
		}
	})
}

// endure checks the pause that a fault causes. The second host insists on a gateway that forwards, and the fault hits
// that one or the owner.
func (f *fabric) endure(fault pathFault, atOwner bool) error {
	victim, before := f.owner(1), f.moves()
	forwarder := (victim + 1) % 3
	f.hosts[1].insists.Store(int32(forwarder + 1))
	if !atOwner {
		victim = forwarder
	}
	err := f.progress()
	f.log.Warn("FAULT: "+fault.name, "at", victim)
	heal := fault.inject(victim)
	time.Sleep(3 * time.Second)
	err = cmp.Or(err, f.progress())
	heal()
	err = cmp.Or(err, f.settle())
	longest, moves := time.Duration(max(f.hosts[0].longest.Swap(0), f.hosts[1].longest.Swap(0))), f.moves()-before
	if err != nil || longest > 5*time.Second || moves > 1 || !atOwner && moves > 0 || atOwner && fault.name == "is drained" && moves == 0 {
		return fmt.Errorf("a gateway %s (the owner: %v): a command takes %v, and the unit moves %d times: %v", fault.name, atOwner, longest, moves, err)
	}
	return nil
}

func TestNoSingleFaultPausesAHostForFiveSeconds(t *testing.T) {
	onFabric(t, 1, func(f *fabric) error {
		for _, fault := range f.faults() {
			for _, atOwner := range []bool{true, false} {
				if err := f.endure(fault, atOwner); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

func TestGatewaysOfCurveBSFailOverWithinFiveSeconds(t *testing.T) {
	onCurveFabric(t, 1, func(f *fabric) (err error) {
		for _, fault := range f.faults()[:4] {
			err = cmp.Or(err, f.endure(fault, true), f.endure(fault, false))
		}
		return err
	})
}

func TestUnitOnCurveBSFailsOverBesideAnotherFault(t *testing.T) {
	for name, c := range map[string]struct {
		inject func(*curvetest.Cluster)
		limit  time.Duration
	}{
		"a silent chunkserver": {func(c *curvetest.Cluster) { c.Hang(2) }, 12 * time.Second},
		"an attempt that raises the epoch and fails": {func(c *curvetest.Cluster) {
			c.LoseAnswers("IncreaseFileEpoch", 1000)
			time.AfterFunc(16*time.Second, func() { c.LoseAnswers("", 0) })
		}, 35 * time.Second},
	} {
		onCurveFabric(t, 1, func(f *fabric) error {
			owner, moves := f.owner(1), f.moves()
			c.inject(f.site.(*curveSite).cluster)
			defer f.crash(owner)()
			time.Sleep(c.limit)
			if f.moves() == moves {
				return fmt.Errorf("after %s, the unit has not moved within %v", name, c.limit)
			}
			return f.progress()
		})
	}
}

// onCurveFabric is for tests that need much time, which costs less without raft.
func onCurveFabric(t *testing.T, units int, test func(*fabric) error) {
	t.Helper()
	virtual.Run(t, func(t *testing.T) {
		if err := withFabric(1, newCurveSite(t), units, test); err != nil {
			t.Error(err)
		}
	})
}

func TestUnitFollowsItsIOButNotBackAndForth(t *testing.T) {
	onCurveFabric(t, 1, func(f *fabric) error {
		f.hosts[1].insists.Store(3)
		time.Sleep(25 * time.Second)
		if f.moves() > 0 {
			return errors.New("it has moved, though its owner gets half of its IO")
		}
		f.hosts[0].insists.Store(2)
		f.hosts[1].insists.Store(2)
		err := f.until("it is where its IO is", func() bool { return f.owner(1) == 1 })
		for range 140 { // the hosts run away from it
			for _, h := range f.hosts {
				h.insists.Store(int32((f.owner(1)+1)%3 + 1))
			}
			time.Sleep(time.Second)
		}
		if f.moves() != 2 {
			return fmt.Errorf("it has moved %d times", f.moves())
		}
		return err
	})
}

func TestUnitsSpreadAndADrainedGatewayHasNone(t *testing.T) {
	const units = 6
	onCurveFabric(t, units, func(f *fabric) error {
		have := func(want ...int) error {
			return f.until(fmt.Sprint("the gateways have ", want), func() bool {
				var got [4]int
				for unit := range units {
					got[f.owner(unit+1)+1]++
				}
				return slices.Equal(got[1:], want)
			})
		}
		if err := have(2, 2, 2); err != nil || f.moves() != 4 {
			return fmt.Errorf("after %d moves: %v", f.moves(), err)
		}
		drain := func(on bool) error { return errOf(f.gateways[0].mesh.Drain(f.life, attachHost(1), &on)) }
		return cmp.Or(drain(true), have(3, 0, 3), drain(false), have(2, 2, 2))
	})
}

func TestUnitLeavesAnOwnerWithoutChunkserversAlsoForAGatewayWithoutHosts(t *testing.T) {
	onFabric(t, 1, func(f *fabric) error {
		for i := 1; i < 3; i++ {
			defer f.cutFromHosts(i)()
			f.replace(i)
		}
		time.Sleep(3 * time.Second)
		defer sever(f.site.(clusterSite).net, 0, "10.0.0.1", "10.0.0.2", "10.0.0.3")()
		time.Sleep(15 * time.Second)
		if err := f.progress(); err != nil || f.moves() != 1 || f.hosts[0].longest.Load() > int64(5*time.Second) {
			return fmt.Errorf("after %d moves, a command has taken %v: %v", f.moves(), time.Duration(f.hosts[0].longest.Load()), err)
		}
		return nil
	})
}

func TestOutageForAllGatewaysMovesNothingAndDelaysNoLogin(t *testing.T) {
	onFabric(t, 1, func(f *fabric) error {
		var heals []func()
		for i := range f.gateways {
			heals = append(heals, sever(f.site.(clusterSite).net, i, "10.0.0.1", "10.0.0.2", "10.0.0.3"))
		}
		time.Sleep(10 * time.Second)
		if strings.Contains(f.said(), "moves to another") {
			return errors.New("the unit has moved")
		}
		f.crash(0)()
		began := time.Now()
		c, err := nvmetest.Host{Subsystem: sharedSubsystem, Dial: func(string) (net.Conn, error) { return f.hosts[0].process.Dial(f.life, attachHost(0)+":4420") }}.Attach(1)
		if err != nil || time.Since(began) > time.Second/2 {
			return fmt.Errorf("a login takes %v: %v", time.Since(began), err)
		}
		c.Close()
		together(heals)()
		return f.settle()
	})
}

func TestPathThatCannotForwardIsAProblemAndNeverReportsAnOldSize(t *testing.T) {
	onFabric(t, 1, func(f *fabric) error {
		c, err := nvmetest.Host{Subsystem: sharedSubsystem, Dial: func(string) (net.Conn, error) { return f.hosts[0].process.Dial(f.life, attachHost(1)+":4420") }}.Attach(0)
		if err != nil {
			return err
		}
		defer c.Close()
		identify := nvmetest.Command{Opcode: 6, Namespace: 1, Data: make([]byte, 4096)}
		defer f.cut(1)()
		if err := cmp.Or(errOf(f.gateways[0].ResizeVolume(f.life, "v1", 8*chunkBytes)), errOf(c.Queues[0].Do(identify))); err != nil || binary.LittleEndian.Uint64(identify.Data) != 8*chunkBytes/512 {
			return fmt.Errorf("without the MDS, it has %d blocks: %v", binary.LittleEndian.Uint64(identify.Data), err)
		}
		heal, troubles := f.cutFromGateways(1), f.gateways[1].server.Troubles
		if err := f.until("it reports a problem", func() bool { return len(troubles()) > 0 }); err != nil {
			return err
		}
		if p := testkit.ExpectProblem(t, testkit.ProblemsOf(troubles()), problem.PathStandby, "v1"); !strings.Contains(p.Do, attachHost(0)+":6690") {
			return fmt.Errorf("the cure is %q", p.Do)
		} else if _, err := c.Queues[0].Do(identify); err != pathError {
			return fmt.Errorf("without the owner too, Identify returns %v", err)
		}
		heal()
		return f.until("the problem is over", func() bool { return len(troubles()) == 0 })
	})
}

func TestReadOnlyGatewayOwnsNothing(t *testing.T) {
	onFabric(t, 1, func(f *fabric) error {
		f.readOnly[2] = true
		f.replace(2)
		defer f.cutFromHosts(2)()
		reader := f.net.Start("10.0.4.9")
		defer reader.Kill()
		c, err := nvmetest.Host{Subsystem: sharedSubsystem, Dial: func(string) (net.Conn, error) { return reader.Dial(f.life, attachHost(2)+":4420") }}.Attach(1)
		if err != nil {
			return err
		}
		restart := together([]func(){f.crash(0), f.crash(1)})
		time.Sleep(3 * time.Second)
		block := make([]byte, blockBytes)
		_, err = c.Queues[1].Do(nvmetest.Read(1, 0, block))
		restart()
		if err != nil || binary.BigEndian.Uint64(block) == 0 || errOf(c.Queues[1].Do(nvmetest.Write(1, 0, block))) == nil {
			return fmt.Errorf("it writes, or reads %x: %v", block[:8], err)
		}
		return f.progress()
	})
}
