package member

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/doctor"
	"github.com/opencurve/curve-nbd/operate/endpoint"
)

// The MDS takes the first free port from mdsPort on, and each chunkserver two from chunkserverPort on.
const (
	mdsPort         = 6700
	chunkserverPort = 6710
	// The gateway serves its metrics and the page on pagePort, and each other server its metrics on a port after that.
	pagePort = 9480
	// portsTried is how many ports are tried for each listener.
	portsTried = 290
)

// CheckAddress returns the value of --address without brackets, if other machines can reach this one by it.
func CheckAddress(ctx context.Context, given string) (string, error) {
	if _, _, err := net.SplitHostPort(given); err == nil {
		return "", plain.UsageErrorf("--address %q: give only an IP address or a host name; the servers choose their ports", given)
	}
	host := strings.Trim(given, "[]")
	cure := "give one of this machine's addresses on the network (" + listOf(ownAddresses()) + ")"
	ips, err := net.DefaultResolver.LookupIP(ctx, "ip", host)
	if err != nil {
		return "", plain.UsageErrorf("--address %q: %v: %s", given, err, cure)
	}
	// A listener takes the first IPv4 address of a name, if there is one.
	switch ip := ips[max(0, slices.IndexFunc(ips, func(ip net.IP) bool { return ip.To4() != nil }))]; {
	case ip.IsLoopback():
		return "", plain.UsageErrorf("--address %s is the loopback address %s, which other machines cannot reach: %s, or a name that /etc/hosts maps to it", given, ip, cure)
	case !ip.IsGlobalUnicast() || !endpoint.IsOwn(ip):
		return "", plain.UsageErrorf("--address %s: other machines cannot reach this one at %s: %s", given, ip, cure)
	}
	return host, nil
}

// chooseAddress returns the address of this machine that is least likely to change.
//
// source is the address from which this machine reaches an MDS, and the choice is among the addresses of that network.
// For a new cluster, source is "", and the choice is among the addresses on the default route. The exception is a
// machine on which none of those is permanent, and exactly one network card has a permanent address. That is the usual
// setup of virtual machines with one card for NAT, and one for a private network.
func chooseAddress(all []ownAddress, source string) (string, error) {
	where := func(is func(ownAddress) bool) []ownAddress {
		return slices.DeleteFunc(slices.Clone(all), func(a ownAddress) bool { return !is(a) })
	}
	lasts := func(a ownAddress) bool { return a.lasts }
	found := where(func(a ownAddress) bool { return a.isDefault })
	if from := where(func(a ownAddress) bool { return a.Addr().String() == source }); len(from) > 0 {
		found = append(from, where(func(a ownAddress) bool { return a.device == from[0].device && a.Overlaps(from[0].Prefix) })...)
	} else if fixed := where(func(a ownAddress) bool { return a.lasts && a.onCard }); len(fixed) == 1 && len(found) > 0 && !slices.ContainsFunc(found, lasts) {
		found = fixed
	} else if len(found) == 0 {
		found = where(func(a ownAddress) bool { return a.Addr().Is4() })
		if len(found) == 0 {
			found = where(func(a ownAddress) bool { return !a.temporary })
		}
		if len(found) > 1 {
			return "", plain.UsageErrorf("this machine has several addresses and no default route: choose one of %s with --address", listOf(found))
		}
	}
	if len(found) == 0 {
		return "", plain.UsageErrorf("this machine has only loopback addresses: connect it to a network, or try a cluster on one machine with `curve-nbd cluster up`")
	}
	return slices.MinFunc(found, func(a, b ownAddress) int { return cmp.Compare(a.rank(), b.rank()) }).Addr().String(), nil
}

// rank is lower for a better address. Among equal ones IPv4 comes first, because more machines have it.
func (a ownAddress) rank() (rank int) {
	for _, worse := range []bool{a.temporary, !a.lasts, a.Addr().Is6()} {
		rank *= 2
		if worse {
			rank++
		}
	}
	return rank
}

func listOf(all []ownAddress) string {
	var texts []string
	for _, a := range all {
		texts = append(texts, a.Addr().String())
	}
	return strings.Join(texts, ", ")
}

// checkLasting warns of an address that may change.
func (p *planner) checkLasting(address string) {
	for _, a := range ownAddresses() {
		if a.Addr().String() == address && !a.lasts {
			p.find(doctor.Warning, "the address "+address+" is from DHCP or a router, and may change",
				"reserve it there, or give a fixed address or a host name with --address; after a change, "+readdressHelp)
		}
	}
}

// ports hands out free ports. It listens on them until release, so that other machines can try to connect.
type ports struct {
	host string
	// taken has the addresses of servers, which may be stopped now.
	taken  []string
	chosen []string
	held   []net.Listener
}

func (p *ports) next(from int) (address string, err error) {
	for port := from; port < from+portsTried; port++ {
		address = net.JoinHostPort(p.host, strconv.Itoa(port))
		if slices.Contains(p.taken, address) {
			continue
		}
		var l net.Listener
		if l, err = endpoint.ListenTCP(address); err == nil {
			p.chosen, p.held = append(p.chosen, address), append(p.held, l)
			return address, nil
		}
	}
	return "", fmt.Errorf("%w: no port from %d to %d is free on %s: %v", backend.ErrBusy, from, from+portsTried-1, p.host, err)
}

// forMetrics returns an address for a server's metrics. Only Prometheus needs to reach it, so it is not among the
// addresses that other machines try.
func (p *ports) forMetrics() (string, error) {
	address, err := p.next(pagePort + 1)
	if err == nil {
		p.chosen = p.chosen[:len(p.chosen)-1]
	}
	return address, err
}

func (p *ports) release() { endpoint.CloseAll(p.held) }
