package daemon

import (
	"net"
	"testing"
)

// Who says nothing about TLS is safe in the network, and needs no certificates on his own machine.
func TestWhoHasToEncrypt(t *testing.T) {
	unix := &net.UnixAddr{Name: "/run/nbd.sock", Net: "unix"}
	tcp := func(ip string) net.Addr { return &net.TCPAddr{IP: net.ParseIP(ip), Port: 10809} }
	for _, c := range []struct {
		mode              string
		on                net.Addr
		offered, required bool
	}{
		{"", unix, false, false}, {"", tcp("127.0.0.1"), false, false}, {"", tcp("::1"), false, false},
		{"", tcp("10.0.0.1"), true, true}, {"", tcp("0.0.0.0"), true, true}, {"", tcp("::"), true, true},
		{tlsOff, tcp("10.0.0.1"), false, false}, {tlsOn, tcp("10.0.0.1"), true, false}, {tlsOn, unix, true, false},
		{tlsRequire, tcp("127.0.0.1"), true, true}, {tlsRequire, unix, true, true},
	} {
		if offered, required := tlsFor(c.mode, c.on); offered != c.offered || required != c.required {
			t.Errorf("--nbd-tls %q on %v: offered %v, required %v; want %v, %v", c.mode, c.on, offered, required, c.offered, c.required)
		}
	}
}
