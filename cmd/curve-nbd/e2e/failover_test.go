//go:build !quick

package e2e

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/poll"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestGatewayFailoverOverNVMe, tier.Failover)

func TestGatewayFailoverOverNVMe(t *testing.T) {
	startFailoverSite(t, failoverProtocol{
		listenFlag: "--nvme-listen", target: subsystemName, firstUnit: 1, disks: "nvme?n?",
		listPaths: "for p in /sys/class/nvme/*/nvme*; do read -r a <$p/../state; read -r b <$p/ana_state; echo $p $a $b; done",
		direct:    "live optimized", forwarded: "live non-optimized",
		connect: func(h *linuxHost, name, secret string, portals []string) {
			h.must("echo %s >/etc/nvme/hostnqn", name)
			for _, portal := range portals {
				h.must("nvme connect %s -n %s --keep-alive-tmo=1 --dhchap-secret=%s", nvmeFlags(portal), subsystemName, secret)
			}
		},
	}).surviveFaults()
}

var _ = tier.Add(TestGatewayFailoverOverISCSI, tier.Failover)

func TestGatewayFailoverOverISCSI(t *testing.T) {
	startFailoverSite(t, failoverProtocol{
		listenFlag: "--iscsi-listen", target: "iqn.2026-12.io.curve:db", disks: "dm-*",
		listPaths: "multipathd show paths raw format '%i %d %t %T %p'",
		direct:    "active ready 50", forwarded: "active ready 10",
		connect: func(h *linuxHost, name, secret string, portals []string) {
			must(t, os.WriteFile(h.dir+"/multipath.conf", []byte(guideBlock(t, "iscsi.md", "defaults {")), 0o600))
			must(t, os.WriteFile(h.dir+"/iscsid.conf", []byte(guideBlock(t, "iscsi.md", "node.conn[0].timeo.noop_out_interval")), 0o600))
			h.must("cp multipath.conf /etc && cp iscsid.conf /etc/iscsi && echo InitiatorName=%s >/etc/iscsi/initiatorname.iscsi", name)
			h.must(`printf 'node.session.auth.%%s\n' 'authmethod = CHAP' 'username = %s' 'password = %s' >>/etc/iscsi/iscsid.conf`, name, secret)
			// The other rules of udev examine a disk after each change of its paths, which keeps an emulated CPU busy for seconds.
			h.must("(cd /lib/udev/rules.d && mkdir /tmp/rules && cp 55-dm* 55-scsi* 95-dm* /tmp/rules && mount --bind /tmp/rules $PWD)")
			h.must("modprobe -a scsi_dh_alua iscsi_tcp sd_mod dm-multipath dm-service-time && /lib/systemd/systemd-udevd --daemon 2>/dev/null && iscsid")
			h.must("multipathd -d -s >/dev/console 2>&1 &")
			h.must("iscsiadm -m discovery -t sendtargets -p %s --login", portals[0])
		},
	}).surviveFaults()
}

// siteFault is one kind of fault. It begins while one gateway owns all units.
type siteFault struct {
	name string
	// inject gets the victim, which is the owner unless forwarder is set.
	inject func(victim int) (heal func())
	// forwarder first cuts a host from the owner. The victim is the gateway that the host then writes to.
	forwarder bool
	// takeover, unless 0, is the time after which other gateways must serve all units.
	takeover time.Duration
	// lasts is the least time under load, if the fault needs longer than usual to show.
	lasts time.Duration
	// longOnly marks a variant of another fault.
	longOnly bool
}

func (s *failoverSite) faults(owner int) []siteFault {
	const lease = 10 * time.Second
	return []siteFault{
		{name: "the owner loses host 0", inject: func(i int) func() { return s.net.cut(hostLink(0, i)) }},
		{name: "the owner loses host 1", inject: func(i int) func() { return s.net.cut(hostLink(1, i)) }, longOnly: true},
		{name: "the owner loses the next gateway", inject: func(i int) func() { return s.net.cut(s.peerLinks(i, (i+1)%3)...) }},
		{name: "the owner loses the MDS", inject: func(i int) func() { return s.net.cut(serverLinks(i, s.mds)...) }, lasts: lease + time.Second},
		{name: "the owner loses the chunkservers", inject: func(i int) func() { return s.net.cut(serverLinks(i, s.chunkservers)...) }},
		{name: "the owner loses all links", inject: s.isolate, takeover: 3 * time.Second},
		{name: "the owner is killed", inject: s.kill, takeover: time.Second},
		{name: "the owner hangs", inject: s.hang, takeover: 3 * time.Second},
		{name: "the owner is replaced", inject: s.replace},
		{name: "the owner is drained", inject: s.drain},
		{name: "the forwarder hangs", inject: s.hang, forwarder: true},
		{name: "the forwarder loses the owner", inject: func(i int) func() { return s.net.cut(s.peerLinks(i, owner)...) }, forwarder: true},
	}
}

func (s *failoverSite) isolate(i int) (heal func()) {
	return s.net.cut(slices.Concat([]link{hostLink(0, i), hostLink(1, i)}, s.peerLinks(i, (i+1)%3), s.peerLinks(i, (i+2)%3),
		serverLinks(i, s.mds), serverLinks(i, s.chunkservers))...)
}

func (s *failoverSite) kill(i int) (heal func()) {
	g := s.gateways[i]
	g.signal(syscall.SIGKILL)
	return func() {
		g.wait()
		s.startGateway(i, g.control)
	}
}

func (s *failoverSite) hang(i int) (heal func()) {
	s.gateways[i].signal(syscall.SIGSTOP)
	return func() { s.gateways[i].signal(syscall.SIGCONT) }
}

func (s *failoverSite) replace(i int) (heal func()) {
	g := s.gateways[i]
	s.startGateway(i, g.control, "--replace")
	return func() { g.wait() }
}

func (s *failoverSite) drain(i int) (heal func()) {
	s.gateways[i].must("gateway", "drain")
	return func() { s.gateways[i].must("gateway", "drain", "--undo") }
}

// surviveFaults injects each fault once. The long form, of make test-kernel, does so with each gateway as the owner. Only
// that form has the machine to itself, and bounds the times.
func (s *failoverSite) surviveFaults() {
	rounds, trials := 1, 0
	if tier.LongKernel() {
		rounds = len(s.gateways)
	}
	s.startLoad()
	for round := range rounds {
		for kind, f := range s.faults(0) {
			if owner := (round + kind) % len(s.gateways); tier.LongKernel() || !f.longOnly {
				trials++
				s.survive(s.faults(owner)[kind], owner, trials)
				s.awaitPaths()
			}
		}
	}
	s.net.awaitDelivery()
	s.endPhase("at the end")
	for i, longest := range s.endLoad() {
		s.bound(s.phases[i].name+": the longest IO", longestIO, longest)
	}
	for trial := 1; trial <= trials; trial++ {
		s.wantNoLateWrite(trial)
	}
	s.hosts.must(`! dmesg | grep -E "error,? (on )?dev ($own|$shared),|Call Trace"`)
}

// longestIO is the bound while a working way exists. Each fault lasts longer, so that its end cannot save an IO in time.
const longestIO = 5 * time.Second

func (s *failoverSite) survive(f siteFault, owner, trial int) {
	victim, release := owner, s.gather(owner)
	if host := trial % len(s.hosts); f.forwarder {
		defer release()
		defer s.net.cut(hostLink(host, owner))()
		s.hosts.progress()
		victim = s.awaitWrites(host, "to a forwarder", func(bytes []int) bool { return bytes[owner] == 0 })
	}
	before := takeovers(s.others(owner)...)
	s.startProbes(trial)
	s.endPhase("between faults")
	if !f.forwarder {
		release() // at the last moment, since units then begin to spread
	}

	name, began := fmt.Sprintf("trial %d, gateway %d: %s", trial, victim, f.name), time.Now()
	s.t.Logf("%s at %s", name, began.Format("15:04:05.000"))
	heal := f.inject(victim)
	if f.takeover > 0 {
		s.bound("the takeover", f.takeover, poll.Wait{Limit: testTimeout, Every: 10 * time.Millisecond}.Until(s.t, "other gateways serve", func() bool {
			return takeovers(s.others(owner)...) >= before+len(siteVolumes)
		}))
	}
	s.overwriteProbes(trial) // the victim or the network still has older writes, and gets to deliver them after this
	s.hosts.progress()
	time.Sleep(max(f.lasts, longestIO+time.Second) - time.Since(began))
	s.endPhase(name)
	heal()
}

func (s *failoverSite) bound(what string, limit, took time.Duration) {
	s.t.Helper()
	s.t.Logf("%s took %.2f s", what, took.Seconds())
	if took > limit && tier.LongKernel() {
		s.t.Errorf("that is more than %v", limit)
	}
}

// takeovers counts how often a unit has come to one of some gateways from another one.
func takeovers(gateways ...*gateway) (n int) {
	for _, g := range gateways {
		n += strings.Count(g.said(), "the logical unit is active")
	}
	return n
}
