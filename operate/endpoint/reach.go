package endpoint

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/opencurve/curve-nbd/pki"
)

// Host returns the host of HOST:PORT, or "" if the address has another form.
func Host(address string) string {
	host, _, _ := net.SplitHostPort(address)
	return host
}

// MeansLoopback reports whether a host is a loopback address on every machine. It resolves no names.
func MeansLoopback(host string) bool {
	return net.ParseIP(host).IsLoopback() || strings.EqualFold(host, "localhost")
}

// IsOwn reports whether an IP address belongs to this machine.
func IsOwn(ip net.IP) bool {
	own, _ := net.InterfaceAddrs()
	return ip.IsLoopback() || ip.IsUnspecified() || slices.ContainsFunc(own, func(a net.Addr) bool {
		network, ok := a.(*net.IPNet)
		return ok && network.IP.Equal(ip)
	})
}

// SourceFor returns this machine's address on the route to the first of these HOST:PORT that has one, or "".
func SourceFor(addresses []string) string {
	for _, address := range addresses {
		if conn, err := net.Dial("udp", address); err == nil { // this sends nothing
			conn.Close()
			return Host(conn.LocalAddr().String())
		}
	}
	return ""
}

// IsElsewhere reports whether HOST:PORT is known to be on another machine.
func IsElsewhere(ctx context.Context, address string) bool {
	ips, err := net.DefaultResolver.LookupIP(ctx, "ip", Host(address))
	return err == nil && !slices.ContainsFunc(ips, IsOwn)
}

// Named returns the address of a listener with the host name that it was opened with, or "" if it was opened
// with an IP address.
func Named(listen string, on net.Addr) string {
	host := Host(listen)
	if _, err := netip.ParseAddr(host); err == nil || host == "" {
		return ""
	}
	_, port, _ := net.SplitHostPort(on.String())
	return net.JoinHostPort(host, port)
}

// Connect returns a gRPC client of one MDS or chunkserver. It connects at its first call.
func Connect(links *pki.Links, to pki.Role, address string) (*grpc.ClientConn, error) {
	options := []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy()} // TLS lies below gRPC
	if dial := links.Dial(to); dial != nil {
		options = append(options, grpc.WithContextDialer(dial))
	}
	return grpc.NewClient("passthrough:///"+address, options...)
}
