package pki

import (
	"net"
	"slices"
	"testing"
)

func TestCertificatesNameWhereAGatewayIs(t *testing.T) {
	here := hostsOf([]net.Addr{&net.TCPAddr{IP: net.ParseIP("10.1.2.3")}}, []string{"nbd.example"})
	for _, want := range []string{"nbd.example", "10.1.2.3", "localhost", "127.0.0.1", "::1"} {
		if !slices.Contains(here, want) {
			t.Errorf("%q lacks %s", here, want)
		}
	}
	everywhere := hostsOf([]net.Addr{&net.TCPAddr{IP: net.IPv4zero}}, nil)
	for _, own := range ownAddresses() {
		if len(everywhere) < maxOwnHosts && !slices.Contains(everywhere, own) {
			t.Errorf("%q lacks the machine's address %s", everywhere, own)
		}
	}
}
