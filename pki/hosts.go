package pki

import (
	"cmp"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
)

// ForListeners reads, or makes, the certificates for a gateway's listeners on these addresses.
func (c Config) ForListeners(addresses []net.Addr, cluster *Links, log *slog.Logger) (*Source, error) {
	_, unfounded := Found(c.Dir)
	source, err := c.ForGateway(addresses, cluster, log)
	if err != nil {
		return nil, cmp.Or(unfounded, err)
	}
	return source, nil
}

// ForNBD is ForListeners with the cure in its error.
func (c Config) ForNBD(addresses []net.Addr, cluster *Links, log *slog.Logger) (*Source, error) {
	source, err := c.ForListeners(addresses, cluster, log)
	if err != nil {
		return nil, fmt.Errorf("certificates for NBD clients: %w (--tls-dir, or --nbd-tls off)", err)
	}
	return source, nil
}

// ForGateway is ForListeners for a directory that has an authority already.
func (c Config) ForGateway(addresses []net.Addr, cluster *Links, log *slog.Logger) (*Source, error) {
	return Open(c.Dir, Options{
		Role: Gateway, Name: certificateName(HostName()), Logger: log, Cluster: cluster, Now: c.Now,
		Hosts: func() []string { return hostsOf(addresses, c.Names) },
	})
}

// certificateName returns the host's name if it is valid in a certificate, and otherwise "server".
func certificateName(host string) string {
	if CheckName(host) != nil {
		return "server"
	}
	return host
}

// maxOwnHosts bounds a certificate: a machine with containers has hundreds of addresses.
const maxOwnHosts = 64

// hostsOf returns the names and addresses by which clients reach the listeners. The configured names come first.
func hostsOf(listeners []net.Addr, names []string) []string {
	hosts := append(slices.Clone(names), "localhost", "127.0.0.1", "::1")
	if host, err := os.Hostname(); err == nil && CheckName(host) == nil {
		hosts = append(hosts, host)
	}
	for _, on := range listeners {
		tcp, ok := on.(*net.TCPAddr)
		switch {
		case !ok:
		case tcp.IP.IsUnspecified():
			hosts = append(hosts, ownAddresses()...)
		default:
			hosts = append(hosts, tcp.IP.String())
		}
	}
	slices.Sort(hosts[len(names):])
	return slices.Compact(hosts[:min(len(hosts), maxOwnHosts)])
}

func ownAddresses() (own []string) {
	all, err := net.InterfaceAddrs()
	if err != nil {
		return nil
	}
	for _, a := range all {
		if ip, ok := a.(*net.IPNet); ok && ip.IP.IsGlobalUnicast() {
			own = append(own, ip.IP.String())
		}
	}
	return own
}
