//go:build !quick

package e2e

import (
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend/testkit/faults"
	"github.com/opencurve/curve-nbd/internal/tier"
)

// failoverPair is two gateways of a cluster that serve the same targets. All their connections pass through proxies.
type failoverPair struct {
	*fleet
	// outer has the proxies of the MDS and of the portals.
	outer    *faults.Network
	gateways [2]*gateway
	flags    [2][]string
	portals  [2]string
	proxies  [2]*faults.Proxy // of the portals
}

func pairName(i int) string { return "gateway" + itoa(i) }

func startFailoverPair(t *testing.T, protocol string) *failoverPair {
	p := &failoverPair{outer: faults.NewNetwork(1)}
	t.Cleanup(p.outer.Close)
	mds, err := p.outer.Listen("mds", nowhere)
	must(t, err)
	p.fleet = startFleet(t, fleetOptions{copysets: 3, mdsFlags: []string{"--advertise", mds.Addr()}}) // no lease expires
	mds.SetTarget(p.mds.listen)
	for i := range p.gateways {
		address := freeAddress(t)
		portal, err := p.outer.Listen(pairName(i), address)
		must(t, err)
		p.portals[i], p.proxies[i] = portal.Addr(), portal
		p.flags[i] = []string{"--mds", mds.Addr(), "--" + protocol + "-listen", address, "--" + protocol + "-portal-group", itoa(i + 1)}
		p.startGateway(i, "unix:"+socketDir(t)+"/control.sock")
	}
	return p
}

func (p *failoverPair) startGateway(i int, control string) {
	g := launch(p.t, nil, append([]string{"serve", "--control", control}, p.flags[i]...)...)
	p.net.Identify(g.cmd.Process.Pid, pairName(i))
	p.outer.Identify(g.cmd.Process.Pid, pairName(i))
	g.control, p.gateways[i] = control, g
	g.waitReady()
}

// killGateway also closes the portal, as the death of its process would. A proxy may take a dying process for alive, and
// then accepts a connection only to reset it. After that, open-iscsi before 2.1.9 may never log in again.
func (p *failoverPair) killGateway(i int) (heal func()) {
	g := p.gateways[i]
	must(p.t, p.proxies[i].Refuse(true))
	g.signal(syscall.SIGKILL)
	return func() {
		g.wait()
		p.startGateway(i, g.control)
		must(p.t, p.proxies[i].Refuse(false))
	}
}

func (p *failoverPair) stopGateway(i int) (heal func()) {
	p.gateways[i].signal(syscall.SIGSTOP)
	return func() { p.gateways[i].signal(syscall.SIGCONT) }
}

// cutGateway holds all bytes from and to a gateway, and delivers them when it is healed.
func (p *failoverPair) cutGateway(i int) (heal func()) {
	p.net.Block(pairName(i), faults.Anyone)
	p.outer.Block(pairName(i), faults.Anyone)
	return func() { p.net.Heal(); p.outer.Heal() }
}

func (g *gateway) takeovers() int { return strings.Count(g.said(), "the logical unit is active") }

// guideBlock returns the block of a guide that begins with some text, so that tests use the settings that users do.
func guideBlock(t *testing.T, guide, begins string) string {
	text, err := os.ReadFile("../../../docs/guide/" + guide)
	must(t, err)
	_, rest, found := strings.Cut(string(text), "\n"+begins)
	if rest, _, _ = strings.Cut(rest, "```"); !found {
		t.Fatalf("%s has no %q", guide, begins)
	}
	return begins + rest
}

var _ = tier.Add(TestGatewayFailoverOverNVMe, tier.Failover)

func TestGatewayFailoverOverNVMe(t *testing.T) {
	h, p := bootLinuxHost(t), startFailoverPair(t, "nvme")
	p.gateways[0].addSubsystem("db", "128M", "any")
	for _, portal := range p.portals {
		h.must("nvme connect %s -n %s --keep-alive-tmo=1", nvmeFlags(portal), subsystemName)
	}
	p.failOver(h, "/dev/nvme0n1", `test "$(sort /sys/class/nvme/*/{state,nvme*/ana_state} | xargs)" = 'inaccessible live live optimized'`)
}

var _ = tier.Add(TestGatewayFailoverOverISCSI, tier.Failover)

func TestGatewayFailoverOverISCSI(t *testing.T) {
	const iqn = "iqn.2026-12.io.curve:db"
	h, p := bootLinuxHost(t), startFailoverPair(t, "iscsi")
	for _, command := range []string{"volume create db --size 128M", "target create " + iqn, "lun add " + iqn + " db", "acl add " + iqn + " any"} {
		p.gateways[0].must(strings.Fields(command)...)
	}
	must(t, os.WriteFile(h.dir+"/multipath.conf", []byte(guideBlock(t, "iscsi.md", "defaults {")), 0o600))
	must(t, os.WriteFile(h.dir+"/iscsid.conf", []byte(guideBlock(t, "iscsi.md", "node.conn[0].timeo.noop_out_interval")), 0o600))
	h.must("cp multipath.conf /etc && cp iscsid.conf /etc/iscsi && echo InitiatorName=%s-host >/etc/iscsi/initiatorname.iscsi", iqn)
	h.must("modprobe -a scsi_dh_alua iscsi_tcp sd_mod dm-multipath dm-service-time && /lib/systemd/systemd-udevd --daemon 2>/dev/null && iscsid")
	h.must("multipathd -d -s >/dev/console 2>&1 &")
	for _, portal := range p.portals {
		h.must("iscsiadm -m node -o new -T %[1]s -p %[2]s && iscsiadm -m node -T %[1]s -p %[2]s --login", iqn, portal)
	}
	p.failOver(h, "/dev/dm-0", `test -b /dev/dm-0 -a "$(multipathd show paths raw format %T | sort | xargs)" = 'ghost ready'`)
}

// failOver lets the active gateway fail again and again. settled is a command that tells whether the host has one
// active path and one in standby. Only the long form, of make test-kernel, has the machine to itself and bounds the time.
func (p *failoverPair) failOver(h *linuxHost, device, settled string) {
	t, long, active, trials := p.t, tier.LongKernel(), 0, 1
	if long {
		trials = 20
	}
	h.until("%s", settled)
	h.must("mkfs.ext4 -q %[1]s && mount %[1]s /mnt", device)
	for _, fault := range []struct {
		name   string
		inject func(int) func()
		bound  time.Duration
	}{{"kill -9", p.killGateway, time.Second}, {"SIGSTOP", p.stopGateway, 3 * time.Second}, {"a cut link", p.cutGateway, 3 * time.Second}} {
		var takeovers, pauses []time.Duration
		for trial := range trials {
			h.startLoad()
			time.Sleep(time.Duration(trial) * time.Second / time.Duration(trials)) // at another point of the host's timers
			standby := p.gateways[1-active]
			before, began := standby.takeovers(), time.Now()
			heal := fault.inject(active)
			for ; standby.takeovers() == before; time.Sleep(5 * time.Millisecond) {
				if time.Since(began) > patience {
					t.Fatalf("no takeover after %s", fault.name)
				}
			}
			takeovers = append(takeovers, time.Since(began).Round(10*time.Millisecond))
			h.progress()
			pauses = append(pauses, h.endLoad().Round(10*time.Millisecond))
			// The former owner still has writes to this file, and gets to send them after it was overwritten.
			h.must("dd if=/dev/zero of=/mnt/load bs=1M count=4 oflag=direct conv=notrunc status=none")
			heal()
			h.until("%s", settled)
			h.must("dd if=/mnt/load bs=1M iflag=direct status=none | cmp -n 4M - /dev/zero")
			active = 1 - active
		}
		slices.Sort(takeovers)
		slices.Sort(pauses)
		t.Logf("%s: the standby serves after %v; the longest IOs are %v", fault.name, takeovers, pauses)
		if long && (slices.Max(takeovers) > fault.bound || slices.Max(pauses) > 10*time.Second) {
			t.Errorf("that is more than %v, or the host is slow to follow", fault.bound)
		}
	}
	h.checkFileSystem(device)
}
