//go:build planted && !race

package simcluster

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/nvme/nvmetest"
	"github.com/opencurve/curve-nbd/testkit/tier"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// gatewayFault is a fault, and what must become of a multipath volume while it lasts. It never moves twice.
type gatewayFault struct {
	name   string
	inject func(m *multipathModel, owner int) (heal func())
	// stays says that it must not move. If within is not 0, the standby must serve by then.
	stays  bool
	within time.Duration
}

func TestStandbyTakesOverOnGoodEvidenceOnly(t *testing.T) {
	runGatewayFaults(t, []gatewayFault{
		{name: "a crash", inject: (*multipathModel).crash, within: time.Second},
		{name: "a power cut", inject: (*multipathModel).cutPower, within: 3 * time.Second},
		{name: "a power cut together with the leading MDS", within: 4 * time.Second, inject: func(m *multipathModel, owner int) func() {
			m.inject(powerCut, m.leadingMDS(), forever)
			return m.cutPower(owner)
		}},
		{name: "a crash just after a block device was mapped there", stays: true, inject: func(m *multipathModel, owner int) func() {
			if _, err := m.exports[owner].Open(m.life, sharedVolume); err != nil {
				m.violate("%v", err)
			}
			return m.crash(owner)
		}},
		{name: "a host that reconnects", stays: true, inject: func(m *multipathModel, owner int) func() {
			m.paths[owner].Load().Close()
			return func() {}
		}},
		{name: "a host that insists on the standby during MDS failovers and resets", stays: true, inject: func(m *multipathModel, owner int) func() {
			heal := m.insistOn(1 - owner)
			for _, f := range []fault{kill, powerCut} {
				m.net.Reset(m.leadingMDS().host)
				time.Sleep(time.Second)
				m.inject(f, m.leadingMDS(), time.Second)
				m.wait(3 * time.Second)
			}
			return heal
		}},
		{name: "a pause of the network to the MDS, which ends for the standby first", stays: true, inject: func(m *multipathModel, owner int) func() {
			heal, first, last := m.insistOn(1-owner), m.cut(1-owner, mdsHosts, both), m.cut(owner, mdsHosts, both)
			time.Sleep(1900 * time.Millisecond)
			first()
			time.AfterFunc(300*time.Millisecond, last)
			return heal
		}},
	})
}

// The links of each gateway to the MDS, the chunkservers and the initiator are cut in every combination.
func TestPartitionsOfEveryShapeMoveAVolumeAtMostOnce(t *testing.T) {
	tier.SkipQuick(t)
	const toMDS, toChunks, toInitiator = 1, 2, 4
	peers := [][]string{mdsHosts, {"10.0.0.1", "10.0.0.2", "10.0.0.3"}, {initiatorHost}}
	var faults []gatewayFault
	for shape := 1; shape < 64; shape++ {
		for way := outward; way <= both; way++ {
			// An owner that hears the initiator hang up releases the volume.
			f := gatewayFault{name: fmt.Sprintf("the links %06b cut in direction %d", shape, way), stays: shape&toInitiator == 0 || shape&toMDS == 0 && way != outward}
			if shape&^toChunks == toMDS|toInitiator && way == both {
				f.within = 3 * time.Second
			}
			f.inject = func(m *multipathModel, owner int) func() {
				var heals []func()
				for bit := range 6 {
					if shape>>bit&1 != 0 {
						heals = append(heals, m.cut(owner^bit/3, peers[bit%3], way))
					}
				}
				return together(heals)
			}
			faults = append(faults, f)
		}
	}
	runGatewayFaults(t, faults)
}

func runGatewayFaults(t *testing.T, faults []gatewayFault) {
	planted.Simulate()
	for some := range slices.Chunk(faults, 21) {
		virtual.Run(t, func(t *testing.T) {
			n := &nemesis{cluster: newCluster(*firstSeed, "", t.TempDir()), copysets: firstCopysets}
			n.firstServers, n.offlineAfter, n.leaseTTL = 3, time.Hour, time.Hour
			defer n.close()
			if err := n.exerciseFailover(some); err != nil || n.failed() {
				n.mu.Lock()
				defer n.mu.Unlock()
				log := n.text.String()
				t.Errorf("%v %q\n%s", err, n.violations, log[max(0, strings.LastIndex(log, "GATEWAY FAULT")):])
			}
		})
	}
}

func (n *nemesis) exerciseFailover(faults []gatewayFault) error {
	if err := n.startSettled(); err != nil {
		return err
	}
	m, err := startMultipath(n)
	for i := 0; err == nil; i++ {
		if err = m.settlePaths(); err != nil || i == len(faults) {
			break
		}
		err = m.judge(faults[i])
	}
	return err
}

// settlePaths waits until the initiator has had one active path and one in standby for some writes.
func (m *multipathModel) settlePaths() error {
	goal := m.writes.Load() + 10
	return m.await("the paths have settled", func() bool {
		if p, _ := m.pathWith(inaccessible); p == nil || !m.mdsSettled() {
			goal = m.writes.Load() + 10
		}
		return m.writes.Load() > goal
	})
}

func (m *multipathModel) judge(f gatewayFault) error {
	time.Sleep(below(m.cluster, backend.MultipathHeartbeat))
	m.log.Warn("GATEWAY FAULT: " + f.name)
	_, owner := m.pathWith(optimized)
	before, writes := m.moves.Load(), m.writes.Load()+1 // one may be under way
	m.refusals.faultsChanged(false)
	defer m.refusals.faultsChanged(false)
	defer m.healAllBut(nil)
	defer f.inject(m, owner)()
	time.Sleep(f.within)
	if f.within > 0 && m.writes.Load() <= writes {
		return fmt.Errorf("%s: no write within %v", f.name, f.within)
	}
	time.Sleep(6*time.Second - f.within)
	if _, now := m.pathWith(optimized); f.stays && now == 1-owner {
		return fmt.Errorf("%s: the standby has opened the volume", f.name)
	}
	if moves := m.moves.Load() - before; moves > 1 || f.stays && moves > 0 || f.within > 0 && moves == 0 {
		return fmt.Errorf("%s: the volume has moved %d times", f.name, moves)
	}
	return nil
}

func (m *multipathModel) crash(i int) (heal func()) {
	m.gateways[i].Load().net.Kill()
	m.gateways[i].Load().die()
	return func() { m.startGateway(i); m.serve(i) }
}

func (m *multipathModel) cutPower(i int) (heal func()) {
	m.gateways[i].Load().net.CutPower()
	return m.crash(i)
}

func (m *multipathModel) leadingMDS() *machine { return m.record.leader(mdsGroup) }

// The directions in which a link of a gateway is cut.
const outward, inward, both = 1, 2, 3

func (m *multipathModel) cut(gateway int, peers []string, way int) (heal func()) {
	var heals []func()
	for _, peer := range peers {
		if way&outward != 0 {
			heals = append(heals, m.net.Block(gatewayHost(gateway), peer))
		}
		if way&inward != 0 {
			heals = append(heals, m.net.Block(peer, gatewayHost(gateway)))
		}
	}
	return together(heals)
}

func together(all []func()) func() {
	return func() {
		for _, do := range all {
			do()
		}
	}
}

// insistOn has a second host read from one gateway, whatever state that reports.
func (m *multipathModel) insistOn(gateway int) (stop func()) {
	ctx, stop := context.WithCancel(m.life)
	c, err := m.attach(gateway, nvmetest.DefaultName+"-2")
	if err != nil {
		m.violate("%v", err)
		return stop
	}
	_ = c.Queues[1].SetDeadline(time.Time{})
	m.tasks.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
			_, _ = c.Queues[1].Do(nvmetest.Read(1, 0, make([]byte, blockBytes)))
		}
		c.Close()
	})
	return stop
}
