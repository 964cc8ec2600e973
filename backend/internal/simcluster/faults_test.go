//go:build planted && !race

package simcluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// nemesis injects faults. They overlap, and may take away a quorum for a while, but destroy no disk.
type nemesis struct {
	*cluster
	loads []*load
	// heals are the ends of the faults that last, by time.
	heals   []heal
	retired bool
}

type heal struct {
	at   time.Time
	what string
	do   func()
}

// A fault acts on a machine, often the leader of the load's copyset. It returns what ends it, or nil.
type fault struct {
	name   string
	weight int
	inject func(*nemesis, *machine, *load) (end func())
}

var faults = []fault{
	{"kill", 3, func(_ *nemesis, m *machine, _ *load) func() { m.stop(false); return m.start }},
	{"power cut", 3, func(_ *nemesis, m *machine, _ *load) func() { m.stop(true); return m.start }},
	{"power cut of all", 1, (*nemesis).cutAllPower},
	{"partition", 4, (*nemesis).partition},
	{"partition under a burst of writes", 3, (*nemesis).partitionUnderBurst},
	{"one path blocked", 4, func(n *nemesis, m *machine, _ *load) func() { return n.blockPath(m) }},
	{"connections reset", 1, func(n *nemesis, m *machine, _ *load) func() { n.net.Reset(m.host); return nil }},
	{"slow disk", 2, (*nemesis).slowDisk},
	{"raft snapshots", 5, (*nemesis).snapshot},
	{"leadership transfer", 2, (*nemesis).transfer},
	{"retirement", 1, (*nemesis).retire},
	{"gateway crash", 1, func(n *nemesis, _ *machine, l *load) func() { n.replaceGateway(l); return nil }},
	{"clients pause", 2, func(_ *nemesis, _ *machine, l *load) func() {
		l.paused.Store(true)
		return func() { l.paused.Store(false) }
	}},
	{"burst of writes", 2, func(_ *nemesis, _ *machine, l *load) func() { l.gateway.burst(); return nil }},
}

// run injects faults for some time, and then ends them all.
func (n *nemesis) run(duration time.Duration) {
	var weighted []fault
	for _, f := range faults {
		// Each run leaves some kinds out, so that the others meet more often.
		if below(n.cluster, 4) > 0 || f.name == "raft snapshots" {
			weighted = append(weighted, slices.Repeat([]fault{f}, f.weight)...)
		}
	}
	for end := time.Now().Add(duration); time.Now().Before(end) && !n.failed(); {
		n.wait(below(n.cluster, 700*time.Millisecond))
		f, l := pick(n.cluster, weighted...), pick(n.cluster, n.loads...)
		m := pick(n.cluster, n.leaderOf(l), pick(n.cluster, n.machines...))
		what := fmt.Sprintf("%s (%s, %v)", f.name, m.host, l.chunk.Copyset)
		n.log.Warn("FAULT: " + what)
		if do := f.inject(n, m, l); do != nil {
			lasts := below(n.cluster, pick(n.cluster, 100*time.Millisecond, 1500*time.Millisecond, 4*time.Second))
			n.heals = append(n.heals, heal{time.Now().Add(lasts), what, do})
			slices.SortStableFunc(n.heals, func(a, b heal) int { return a.at.Compare(b.at) })
		}
	}
	for _, l := range n.loads {
		l.gateway.crash()
	}
	if len(n.heals) > 0 {
		n.wait(time.Until(n.heals[len(n.heals)-1].at))
	}
}

// wait lets time pass, and ends the faults that are due.
func (n *nemesis) wait(d time.Duration) {
	end := time.Now().Add(d)
	for len(n.heals) > 0 && !n.heals[0].at.After(end) {
		h := n.heals[0]
		n.heals = n.heals[1:]
		time.Sleep(time.Until(h.at))
		n.log.Warn("END OF FAULT: " + h.what)
		h.do()
	}
	time.Sleep(time.Until(end))
}

// leaderOf returns the leader as the MDS knows it, or any machine.
func (n *nemesis) leaderOf(l *load) *machine {
	all, _ := n.mds.Copysets(context.Background())
	for _, info := range all {
		if info.ID == l.chunk.Copyset && info.Leader != 0 {
			return n.machines[info.Leader-1]
		}
	}
	return pick(n.cluster, n.machines...)
}

func (n *nemesis) cutAllPower(*machine, *load) func() {
	for _, m := range n.machines {
		m.stop(true)
	}
	return func() {
		for _, m := range n.machines {
			m.start()
		}
	}
}

// partition cuts a machine off from the other chunkservers, and perhaps from the MDS. Gateways still reach it.
func (n *nemesis) partition(m *machine, _ *load) func() {
	var heals []func()
	hosts := pick(n.cluster, nil, []string{mdsHost})
	for _, other := range n.machines {
		if other != m {
			hosts = append(hosts, other.host)
		}
	}
	for _, host := range hosts {
		heals = append(heals, n.net.Block(m.host, host), n.net.Block(host, m.host))
	}
	return func() {
		for _, h := range heals {
			h()
		}
	}
}

// partitionUnderBurst leaves a leader with entries that no follower has. The gateway may crash, so that they
// are not sent again.
func (n *nemesis) partitionUnderBurst(m *machine, l *load) func() {
	end := n.partition(m, l)
	l.gateway.burst()
	if below(n.cluster, 2) == 0 {
		return end
	}
	time.Sleep(20 * time.Millisecond)
	l.paused.Store(true)
	n.replaceGateway(l)
	return func() {
		end()
		l.paused.Store(false)
	}
}

// blockPath blocks one direction between a machine and another machine or a gateway.
func (n *nemesis) blockPath(m *machine) func() {
	other := pick(n.cluster, n.machines...).host
	if other == m.host {
		other = pick(n.cluster, n.loads...).gateway.host
	}
	if below(n.cluster, 2) == 0 {
		return n.net.Block(m.host, other)
	}
	return n.net.Block(other, m.host)
}

func (n *nemesis) slowDisk(m *machine, _ *load) func() {
	delay := int64(pick(n.cluster, 20*time.Millisecond, 200*time.Millisecond, 2*time.Second))
	m.syncTime.Add(delay)
	return func() { m.syncTime.Add(-delay) }
}

// operate runs a command of an operator in the background. It may fail because of the faults.
func (n *nemesis) operate(command func(context.Context) error) {
	n.tasks.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		_ = command(ctx)
	})
}

func (n *nemesis) idOf(m *machine) backend.ServerID {
	return backend.ServerID(slices.Index(n.machines, m) + 1)
}

func (n *nemesis) snapshot(m *machine, l *load) func() {
	for _, m := range pick(n.cluster, []*machine{m}, n.machines) {
		n.operate(func(ctx context.Context) error { return n.operator.Snapshot(ctx, n.idOf(m), l.chunk.Copyset) })
	}
	return nil
}

func (n *nemesis) transfer(m *machine, l *load) func() {
	n.operate(func(ctx context.Context) error { return n.operator.TransferLeader(ctx, l.chunk.Copyset, n.idOf(m)) })
	return nil
}

// retire has the replicas of one machine moved to the others, if there are enough.
func (n *nemesis) retire(m *machine, _ *load) func() {
	if !n.retired && len(n.machines) > 3 {
		n.retired = n.mds.Retire(context.Background(), n.idOf(m)) == nil
	}
	return nil
}

func (n *nemesis) replaceGateway(l *load) {
	l.gateway.crash()
	if err := l.open(); err != nil {
		n.violate("%s does not open: %v", l.info.Name, err)
		return
	}
	l.gateway.runClients()
}
