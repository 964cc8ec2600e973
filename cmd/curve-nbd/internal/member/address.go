package member

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/procfs"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/endpoint"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
)

// The MDS takes the first free port from mdsPort on, and each chunkserver two from chunkserverPort on.
const (
	mdsPort         = 6700
	chunkserverPort = 6710
	// The gateway serves its metrics and the page on pagePort, and each other server its metrics on a port after that.
	pagePort = 9480
	// portsTried ports are tried for each listener.
	portsTried = 290
)

// CheckAddress returns the value of --address without brackets, if other machines can reach this one by it.
func CheckAddress(ctx context.Context, given string) (string, error) {
	if _, _, err := net.SplitHostPort(given); err == nil {
		return "", usage.Errorf("--address %q: give only an IP address or a host name; the servers choose their ports", given)
	}
	host := strings.Trim(given, "[]")
	cure := "give one of this machine's addresses on the network (" + strings.Join(addressesOf(""), ", ") + ")"
	ips, err := net.DefaultResolver.LookupIP(ctx, "ip", host)
	if err != nil {
		return "", usage.Errorf("--address %q: %v: %s", given, err, cure)
	}
	// A listener takes the first IPv4 address of a name, if there is one.
	switch ip := ips[max(0, slices.IndexFunc(ips, func(ip net.IP) bool { return ip.To4() != nil }))]; {
	case ip.IsLoopback():
		return "", usage.Errorf("--address %s is the loopback address %s, which other machines cannot reach: %s, or a name that /etc/hosts maps to it", given, ip, cure)
	case !ip.IsGlobalUnicast() || !endpoint.IsOwn(ip):
		return "", usage.Errorf("--address %s: other machines cannot reach this one at %s: %s", given, ip, cure)
	}
	return host, nil
}

// chooseAddress returns the address from which this machine reaches an MDS. For a new cluster, it is the machine's
// only address, or else the address on its default route.
func chooseAddress(mds []string) (string, error) {
	for _, address := range mds {
		if conn, err := net.Dial("udp", address); err == nil { // this sends nothing
			conn.Close()
			if ip := conn.LocalAddr().(*net.UDPAddr).IP; ip.IsGlobalUnicast() {
				return ip.String(), nil
			}
		}
	}
	all := addressesOf("")
	if device := defaultDevice(); device != "" && len(addressesOf(device)) > 0 {
		all = addressesOf(device)[:1]
	}
	switch len(all) {
	case 0:
		return "", usage.Errorf("this machine has only loopback addresses: connect it to a network, or try a cluster on one machine with `curve-nbd cluster up`")
	case 1:
		return all[0], nil
	}
	return "", usage.Errorf("this machine has several addresses and no default route: choose one of %s with --address", strings.Join(all, ", "))
}

func defaultDevice() string {
	proc, _ := procfs.NewDefaultFS()
	routes, _ := proc.NetRoute()
	for _, r := range routes {
		if r.Destination == 0 && r.Mask == 0 {
			return r.Iface
		}
	}
	return ""
}

// addressesOf returns the addresses of a network device, or for "" of all. It prefers IPv4, because IPv6 addresses
// are often temporary.
func addressesOf(device string) []string {
	var v4, v6 []string
	all, _ := net.Interfaces()
	for _, i := range all {
		addresses, _ := i.Addrs()
		for _, a := range addresses {
			switch network, ok := a.(*net.IPNet); {
			case !ok || !network.IP.IsGlobalUnicast() || i.Flags&net.FlagUp == 0 || device != "" && i.Name != device:
			case network.IP.To4() != nil:
				v4 = append(v4, network.IP.String())
			default:
				v6 = append(v6, network.IP.String())
			}
		}
	}
	if len(v4) == 0 {
		return v6
	}
	return v4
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
		if address = net.JoinHostPort(p.host, strconv.Itoa(port)); slices.Contains(p.taken, address) {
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
