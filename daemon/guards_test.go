package daemon

import (
	"fmt"
	"net"
	"strings"
	"testing"
)

func TestALoopbackAddressIsRefusedBesideOtherMachines(t *testing.T) {
	const here, elsewhere = "127.0.0.1:6700", "203.0.113.9:6700" // nothing is sent to them
	for _, c := range []struct{ listen, bound, advertise, peer, want string }{
		{"127.0.0.1:6710", "127.0.0.1", "", here, "127.0.0.1:6710 <nil>"},
		{"n2:6710", "10.0.0.2", "", elsewhere, "n2:6710 <nil>"},
		{"0.0.0.0:6710", "0.0.0.0", "n2:6710", elsewhere, "n2:6710 <nil>"},
		{"n2:6710", "127.0.1.1", "", elsewhere, "--listen n2:6710 is the loopback address 127.0.1.1"},
		{"[::1]:6710", "::1", "", elsewhere, "loopback address ::1"},
		{"10.0.0.2:6710", "10.0.0.2", "localhost:6710", elsewhere, "--advertise localhost:6710 is the loopback"},
	} {
		p := port{"listen", c.listen, "advertise", c.advertise, &net.TCPAddr{IP: net.ParseIP(c.bound), Port: 6710}}
		if got := fmt.Sprintln(p.address(t.Context(), func() []string { return []string{c.peer} })); !strings.Contains(got, c.want) {
			t.Errorf("%+v: %s", c, got)
		}
	}
}
