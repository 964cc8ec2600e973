//go:build planted && !race

// The fault budget. The cluster must survive all of this without losing an acknowledged byte or needing more of an
// operator than the replacement of a chunkserver:
//
//   - Any number of machines may be killed, lose power, be cut off, or have a slow, hung or full disk, all at once.
//     Their clocks may stop, and firewalls may reject their connections. Gateways may crash at any time.
//   - During the random faults, the disk of one chunkserver may also rot, and lose files while its process is down:
//     chunks, layers, places, raft snapshots and segments of the log. Or that chunkserver is lost for good. The disks
//     of the other chunkservers and of the MDS keep all that was synced.
//   - That chunkserver loses more than data only if the MDS never gives a silent server up. Otherwise a copyset could
//     lose two of its three replicas.
//   - In the liveness phase, the faults of a minority of each raft group last, and the damaged chunkserver never counts
//     for the quorum. Once the quorum's members have the same entries, one of them may lose data too.
//     The minority is healed only if it alone can vouch for what a crash has left on a member of the quorum.

package simcluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// nemesis runs the phases of a seed, and injects their faults.
type nemesis struct {
	*cluster
	load  *load
	users []*user
	// heals are the ends of the faults that last, by time.
	heals []heal
	// copysets is how many the cluster shall have.
	copysets       int
	retired, grown bool
	// damaged is the chunkserver that the random faults damage, or nil. rotten are those whose disks have rotted.
	damaged *machine
	rotten  []*machine
	// stalled is set once a copyset may have lost its quorum for good. Copysets without a leader then need not settle.
	stalled bool
}

type heal struct {
	at time.Time
	// of is the machine with the fault, or nil.
	of   *machine
	what string
	do   func()
}

// A fault acts on a machine, often the leader of a raft group. It returns what ends it, or nil.
type fault struct {
	name   string
	weight int
	inject func(*nemesis, *machine) (end func())
}

var (
	kill        = fault{"kill", 3, func(_ *nemesis, m *machine) func() { m.stop(false); return m.start }}
	powerCut    = fault{"power cut", 3, func(_ *nemesis, m *machine) func() { m.stop(true); return m.start }}
	partitioned = fault{"partition", 4, (*nemesis).partition}
	congested   = fault{"congested link", 2, (*nemesis).congest}
	hungDisk    = fault{"hung disk", 2, func(_ *nemesis, m *machine) func() {
		m.disk.hangs.Add(1)
		return func() { m.disk.hangs.Add(-1) }
	}}
)

// machineFaults take one machine away, or some of its abilities. They hit chunkservers and MDS.
var machineFaults = []fault{
	kill, powerCut, partitioned, hungDisk,
	{"one path blocked", 4, (*nemesis).blockPath},
	{"rejecting firewall", 3, (*nemesis).reject},
	{"stopped clock", 2, (*nemesis).stopClock},
	{"slow disk", 2, (*nemesis).slowDisk},
	{"full disk", 2, (*nemesis).fillDisk},
}

func (f fault) ofMachine() bool {
	return slices.ContainsFunc(machineFaults, func(other fault) bool { return other.name == f.name })
}

// clusterFaults get a chunkserver, which some of them ignore.
var clusterFaults = []fault{
	congested,
	{"power cut of all", 1, (*nemesis).cutAllPower},
	{"partition under a burst of writes", 3, (*nemesis).partitionUnderBurst},
	{"connections reset", 1, func(n *nemesis, m *machine) func() { n.net.Reset(m.host); return nil }},
	{"raft snapshots", 5, (*nemesis).snapshot},
	{"raft snapshots of the MDS", 2, (*nemesis).snapshotMDS},
	{"leadership transfer", 2, (*nemesis).transfer},
	{"retirement", 1, (*nemesis).retire},
	{"growth", 1, (*nemesis).grow},
	{"damage", 4, (*nemesis).damage},
	{"gateway crash", 1, func(n *nemesis, _ *machine) func() { n.restartGateway(below(n.cluster, 2)); return nil }},
	{"takeover", 2, func(n *nemesis, _ *machine) func() { n.load.moving.Store(true); return nil }},
	{"clients pause", 1, func(n *nemesis, _ *machine) func() { return n.pauseLoad() }},
	{"burst of writes", 2, func(n *nemesis, _ *machine) func() { n.load.burst(); return nil }},
}

// weighted repeats each fault by its weight.
func weighted(faults []fault) (all []fault) {
	for _, f := range faults {
		all = append(all, slices.Repeat([]fault{f}, f.weight)...)
	}
	return all
}

// injectFaults injects random faults for some time. Some of them still last when it returns.
func (n *nemesis) injectFaults(duration time.Duration) {
	// Each run leaves some kinds out, so that the others meet more often.
	chosen := weighted(slices.DeleteFunc(slices.Concat(machineFaults, clusterFaults), func(f fault) bool {
		return n.oneIn(4) && f.name != "raft snapshots"
	}))
	for end := time.Now().Add(duration); time.Now().Before(end) && !n.failed(); {
		n.wait(below(n.cluster, 700*time.Millisecond))
		f, m := pick(n.cluster, chosen...), n.leaderOrAny(n.anyCopyset(), n.servers)
		if n.oneIn(4) && f.ofMachine() {
			m = n.leaderOrAny(mdsGroup, n.mds)
		}
		n.inject(f, m, below(n.cluster, pick(n.cluster, 100*time.Millisecond, 1500*time.Millisecond, 4*time.Second)))
	}
}

func (n *nemesis) inject(f fault, m *machine, lasts time.Duration) {
	what := fmt.Sprintf("%s (%s)", f.name, m.host)
	n.log.Warn("FAULT: " + what)
	n.refusals.faultsChanged(false)
	if do := f.inject(n, m); do != nil {
		if !f.ofMachine() {
			m = nil
		}
		n.healLater(heal{time.Now().Add(lasts), m, what, do})
	}
}

func (n *nemesis) healLater(h heal) {
	n.heals = append(n.heals, h)
	slices.SortStableFunc(n.heals, func(a, b heal) int { return a.at.Compare(b.at) })
}

// wait lets time pass, and ends the faults that are due.
func (n *nemesis) wait(d time.Duration) {
	end := time.Now().Add(d)
	for len(n.heals) > 0 && !n.heals[0].at.After(end) {
		h := n.heals[0]
		n.heals = n.heals[1:]
		time.Sleep(time.Until(h.at))
		n.heal(h)
	}
	time.Sleep(time.Until(end))
	n.replaceIfRefused()
}

func (n *nemesis) heal(h heal) {
	n.log.Warn("END OF FAULT: " + h.what)
	n.refusals.faultsChanged(false)
	h.do()
}

// healAllBut ends all faults at once, except those of some machines.
func (n *nemesis) healAllBut(victims []*machine) {
	n.heals = slices.DeleteFunc(n.heals, func(h heal) bool {
		ends := !slices.Contains(victims, h.of)
		if ends {
			n.heal(h)
		}
		return ends
	})
}

func (n *nemesis) anyCopyset() backend.CopysetID {
	return backend.CopysetID(1 + below(n.cluster, n.copysets))
}

func (n *nemesis) leaderOrAny(group backend.CopysetID, among []*machine) *machine {
	if leader := n.record.leader(group); leader != nil && n.oneIn(2) {
		return leader
	}
	return pick(n.cluster, among...)
}

func (n *nemesis) cutAllPower(*machine) func() {
	for _, m := range pick(n.cluster, n.servers, n.machines()) {
		n.inject(powerCut, m, below(n.cluster, time.Second))
	}
	return nil
}

// partition cuts a machine off from the others of its kind, and perhaps from the other servers or from everybody.
func (n *nemesis) partition(m *machine) func() {
	var hosts []string
	everybody := n.oneIn(3)
	if everybody {
		hosts = []string{gatewayHost(0), gatewayHost(1), operatorHost}
	}
	servers := everybody || n.oneIn(2)
	for _, other := range n.machines() {
		if other != m && (servers || other.isMDS() == m.isMDS()) {
			hosts = append(hosts, other.host)
		}
	}
	n.log.Info("cut off", "from", hosts)
	var heals []func()
	for _, host := range hosts {
		heals = append(heals, n.net.Block(m.host, host), n.net.Block(host, m.host))
	}
	return func() {
		for _, h := range heals {
			h()
		}
	}
}

// reject makes a machine look dead to the other servers and to one gateway. It serves the other gateway, and notices nothing.
func (n *nemesis) reject(m *machine) func() {
	heals := []func(){n.net.Reject(n.anyGateway().host, m.host)}
	for _, other := range n.machines() {
		if other != m {
			heals = append(heals, n.net.Reject(other.host, m.host))
		}
	}
	return func() {
		for _, h := range heals {
			h()
		}
	}
}

// partitionUnderBurst leaves a leader with entries that no follower has. The gateway may crash, so that they
// are not sent again.
func (n *nemesis) partitionUnderBurst(m *machine) func() {
	end := n.partition(m)
	n.load.burst()
	o := n.load.owner.Load()
	if o == nil || n.oneIn(2) {
		return end
	}
	time.Sleep(20 * time.Millisecond)
	resume := n.pauseLoad()
	n.restartGateway(slices.Index([]string{gatewayHost(0), gatewayHost(1)}, o.g.host))
	return func() {
		end()
		resume()
	}
}

func (n *nemesis) pauseLoad() func() {
	n.load.paused.Store(true)
	return func() { n.load.paused.Store(false) }
}

func (n *nemesis) restartGateway(i int) {
	n.gateways[i].Load().crash()
	n.startGateway(i)
}

// blockPath blocks one direction between a machine and another of its kind or a gateway.
func (n *nemesis) blockPath(m *machine) func() {
	peers := n.servers
	if m.isMDS() {
		peers = n.mds
	}
	from, to := m.host, pick(n.cluster, peers...).host
	if to == from {
		to = n.anyGateway().host
	}
	if n.oneIn(2) {
		from, to = to, from
	}
	n.log.Info("blocked", "from", from, "to", to)
	return n.net.Block(from, to)
}

// congest lets pings through to a machine, but hardly any data.
func (n *nemesis) congest(m *machine) func() {
	by := virtual.Congestion{Delay: below(n.cluster, 600*time.Millisecond), PerByte: pick(n.cluster, 100*time.Microsecond, 500*time.Microsecond)}
	n.log.Info("bytes arrive late", "by", by)
	return n.net.Congest(m.host, by)
}

func (n *nemesis) slowDisk(m *machine) func() {
	delay := pick(n.cluster, 20*time.Millisecond, 200*time.Millisecond, 2*time.Second)
	n.log.Info("syncs take longer", "by", delay)
	m.disk.syncTime.Add(int64(delay))
	return func() { m.disk.syncTime.Add(-int64(delay)) }
}

// fillDisk leaves nothing free, a little, or most of the chunkserver's reserve.
func (n *nemesis) fillDisk(m *machine) func() {
	free := pick(n.cluster, 0, 0, below(n.cluster, int64(chunkBytes)), 1<<30)
	n.log.Info("the disk is filled", "free", free)
	n.filled.Store(true)
	m.disk.direct().SetFree(free)
	return func() { m.disk.direct().SetFree(-1) }
}

// operate runs a command of an operator in the background. It may fail because of the faults.
func (n *nemesis) operate(command func(context.Context) error) {
	n.tasks.Go(func() {
		ctx, cancel := context.WithTimeout(n.life, 2*time.Second)
		defer cancel()
		_ = command(ctx)
	})
}

// order repeats a command of an operator in the background until it succeeds.
func (n *nemesis) order(what string, command func() error) {
	operator := &client{c: n.cluster, name: "the operator"}
	n.tasks.Go(func() { operator.insist(what, command) })
}

func (n *nemesis) snapshot(m *machine) func() {
	copyset := n.anyCopyset()
	for _, m := range pick(n.cluster, []*machine{m}, n.servers) {
		n.operate(func(ctx context.Context) error { return n.operator.Snapshot(ctx, m.id(), copyset) })
	}
	return nil
}

func (n *nemesis) snapshotMDS(*machine) func() {
	for _, m := range n.mds {
		if node := n.record.node(m, mdsGroup); node != nil {
			node.SetTrailing(2) // the metadata change too little to outgrow the usual number
			go node.Snapshot()  // raft may never answer if the process dies
		}
	}
	return nil
}

func (n *nemesis) transfer(m *machine) func() {
	copyset := n.anyCopyset()
	n.operate(func(ctx context.Context) error { return n.operator.TransferLeader(ctx, copyset, m.id()) })
	return nil
}

// retire has the replicas of one machine moved to the others, if there are enough.
func (n *nemesis) retire(m *machine) func() {
	if !n.retired && (n.firstServers > 3 || n.grown) && m.id() != 0 && m.pool == "" {
		n.retired = true
		n.orderRetirement(m)
	}
	return nil
}

// grow adds a chunkserver and a copyset.
func (n *nemesis) grow(*machine) func() {
	if !n.grown {
		n.grown = true
		n.addServer("")
		n.copysets++
		n.tasks.Go(func() {
			// The MDS refuses while too few chunkservers are well. A cluster without the copyset never counts as settled.
			for n.meta.CreateCopysets(n.life, firstCopysets+1, 3) != nil && n.sleep(time.Second) {
			}
		})
	}
	return nil
}
