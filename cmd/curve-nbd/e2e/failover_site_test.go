//go:build !quick

package e2e

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/testkit/poll"
)

// failoverSite is a cluster, three gateways with default settings, and two hosts. Each host has a unit of its own, and
// half of a shared one.
type failoverSite struct {
	t *testing.T
	failoverProtocol
	net               lossyNetwork
	mds, chunkservers []topology.Server
	gateways          [3]*gateway
	hosts             linuxHosts
	phases            []loadPhase
}

// failoverProtocol has what differs between iSCSI and NVMe.
type failoverProtocol struct {
	listenFlag, target string
	firstUnit          int
	// connect gives a host its name and its paths.
	connect func(h *linuxHost, name, secret string, portals []string)
	// disks matches the multipath devices in /sys/block.
	disks string
	// listPaths prints a line for each path of each unit. That is direct or forwarded if the path works.
	listPaths, direct, forwarded string
}

var (
	sitePortals = []string{"127.0.0.1:5000", "127.0.0.1:5001", "127.0.0.1:5002"}
	siteVolumes = []string{"shared", "own0", "own1"}
	siteWait    = poll.Wait{Limit: testTimeout, Every: 200 * time.Millisecond}
)

func startFailoverSite(t *testing.T, p failoverProtocol) *failoverSite {
	needLinuxHost(t)
	s := &failoverSite{t: t, failoverProtocol: p, net: enterLossyNetwork(t)}
	for i := range 2 { // with one CPU each, since emulated CPUs spend much time waiting for each other
		s.hosts = append(s.hosts, startLinuxHost(t, 1, s.net.process(hostParty(i))))
	}
	var err error
	s.mds, s.chunkservers, err = clusterUp(t, "--copysets", "3").Servers()
	must(t, err)
	for i := range s.gateways {
		s.startGateway(i, "unix:"+socketDir(t)+"/control.sock")
	}
	g := s.gateways[0]
	g.must("target", "create", p.target)
	for i, shares := range []int{2, 1, 1} {
		g.must("volume", "create", siteVolumes[i], "--size", itoa(shares*shareMiB)+"M")
		g.must("lun", "add", p.target, siteVolumes[i])
	}
	for i, h := range s.hosts {
		name := p.target + "-host" + itoa(i)
		secret := g.giveSecret(p.target, name)
		g.must("acl", "add", p.target, name, "--lun", fmt.Sprintf("%d,%d", p.firstUnit, p.firstUnit+1+i))
		h.awaitBoot()
		h.must("half=%d; head -c %dK /dev/urandom >/tmp/newer", i*shareMiB, 4*probeBlocks)
		p.connect(h, name, secret, sitePortals)
	}
	s.awaitPaths()
	s.hosts.must("disk() { grep -lx $(($1 * 2048)) /sys/block/%s/size | cut -d/ -f4; }", p.disks)
	s.hosts.must(`own=$(disk %d) && shared=$(disk %d) && loaded="/sys/block/$own /sys/block/$shared"`, shareMiB, 2*shareMiB)
	return s
}

func (s *failoverSite) startGateway(i int, control string, flags ...string) {
	cmd := exec.Command(program, append([]string{"serve", "--control", control, "--mds", s.mds[0].Address, s.listenFlag, sitePortals[i]}, flags...)...)
	cmd.Env, cmd.SysProcAttr = cleanEnv(), s.net.process(gatewayParty(i))
	g := start(s.t, cmd)
	g.control, s.gateways[i] = control, g
	g.waitReady()
}

// awaitPaths waits until each host has one direct and two forwarded paths to each of its two units.
func (s *failoverSite) awaitPaths() {
	s.t.Helper()
	var lists []string
	siteWait.Until(s.t, "all paths work", func() bool {
		lists = s.hosts.must("%s || true", s.listPaths)
		return !slices.ContainsFunc(lists, func(l string) bool { return strings.Count(l, s.direct) != 2 || strings.Count(l, s.forwarded) != 4 })
	}, func() string { return strings.Join(lists, "\n\n") })
}

func (s *failoverSite) others(i int) []*gateway {
	return slices.Delete(slices.Clone(s.gateways[:]), i, i+1)
}

// gather gives all units to one gateway, and keeps them there until release.
func (s *failoverSite) gather(owner int) (release func()) {
	for _, g := range s.others(owner) {
		g.must("gateway", "drain")
	}
	for host := range s.hosts {
		s.awaitWrites(host, "only to the owner", func(bytes []int) bool { return bytes[owner] == bytes[0]+bytes[1]+bytes[2] })
	}
	return func() {
		for _, g := range s.others(owner) {
			g.must("gateway", "drain", "--undo")
		}
	}
}

// awaitWrites waits until a host writes as wanted, and returns the gateway that gets the most.
func (s *failoverSite) awaitWrites(host int, how string, wanted func(bytes []int) bool) int {
	var bytes []int
	siteWait.Until(s.t, fmt.Sprintf("host %d writes %s", host, how), func() bool {
		bytes = s.net.traffic(hostLink(host, 0), hostLink(host, 1), hostLink(host, 2))
		return slices.Max(bytes) > 0 && wanted(bytes)
	}, func() string { return fmt.Sprint(bytes, s.hosts.must("%s", s.listPaths)) })
	return slices.Index(bytes, slices.Max(bytes))
}

func hostLink(host, gateway int) link { return link{hostParty(host), sitePortals[gateway]} }

func serverLinks(gateway int, servers []topology.Server) (links []link) {
	for _, server := range servers {
		links = append(links, link{gatewayParty(gateway), server.Address})
	}
	return links
}

// peerLinks are those between two gateways, each of which dials the other.
func (s *failoverSite) peerLinks(a, b int) []link {
	return []link{{gatewayParty(a), s.gateways[b].address("forward")}, {gatewayParty(b), s.gateways[a].address("forward")}}
}
