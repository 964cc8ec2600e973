package daemon

import (
	"net"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/gateway/multipath"
)

type listenerAt struct {
	net.Listener
	port int
}

func (l listenerAt) Addr() net.Addr { return &net.TCPAddr{Port: l.port} }

func TestEachPortalGetsItsAdvertisedAddress(t *testing.T) {
	for flag, want := range map[string]string{
		"192.0.2.1":                   "192.0.2.1:3260 192.0.2.1:4420 ",
		"192.0.2.1:13260,2001:db8::1": "192.0.2.1:13260 [2001:db8::1]:4420 ",
		"192.0.2.1:13260":             "one for each",
		"store1":                      "give the IP address",
		"0.0.0.0":                     "give the IP address",
	} {
		p, got := &gatewayParts{config: &GatewayConfig{ISCSIListen: []string{":3260"}, NVMeListen: []string{":4420"}, PortalAdvertise: strings.Split(flag, ",")}}, ""
		if err := p.config.parseAdvertised(); err != nil {
			got = err.Error()
		} else {
			for _, listeners := range [][]net.Listener{{listenerAt{port: 3260}}, {listenerAt{port: 4420}}} {
				p.advertise(listeners)
				got += listeners[0].(multipath.Advertised).As.String() + " "
			}
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", flag, got, want)
		}
	}
}
