package daemon

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/pki"
)

// ForwardPort is where a gateway listens for other gateways, unless that port is taken.
const ForwardPort = 6690

// startMesh opens the port for other gateways, once for both protocols.
func (p *gatewayParts) startMesh(s *server, cluster string, portal net.Listener) error {
	if p.mesh.Load() != nil || p.config.ForwardListen == "off" {
		return nil
	}
	l, err := p.listenForGateways(portal)
	if err != nil {
		return fmt.Errorf("--forward-listen: %w", err)
	}
	m := &multipath.Mesh{
		Name: p.config.Store.Owner, Host: pki.HostName(), Cluster: cluster, Addresses: multipath.Addresses(l.Addr().(*net.TCPAddr)),
		Dial: p.store.Links.Dial(pki.Gateway), Scale: func() timing.Scale { return timing.Of(p.store.Meta) },
	}
	if m.Dial == nil {
		m.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		}
	}
	if len(m.Addresses) == 0 { // the machine has only its loopback
		m.Addresses = []string{l.Addr().String()}
	}
	p.mesh.Store(m)
	s.announce("forward", "tcp:"+l.Addr().String())
	secure := p.store.Links.Listen(l, pki.Gateway)
	s.keepRunning("links of other gateways", func(ctx context.Context) {
		context.AfterFunc(ctx, func() { _ = secure.Close() })
		m.Serve(secure)
	})
	return nil
}

// listenForGateways opens the port for other gateways. By default it is on the network that leads to the MDS, since the
// hosts' network may be less trusted. If the MDS is on the loopback, other machines can only be on the portal's
// network, which is used only if TLS is required.
func (p *gatewayParts) listenForGateways(portal net.Listener) (net.Listener, error) {
	c := p.config
	if c.ForwardListen != "" {
		return endpoint.ListenTCP(c.ForwardListen)
	}
	host := cmp.Or(endpoint.SourceFor(c.Store.MDS), "127.0.0.1")
	if net.ParseIP(host).IsLoopback() && !endpoint.IsLoopback(portal.Addr()) && c.TLS.Mode == pki.ModeRequire {
		host = endpoint.Host(portal.Addr().String())
	}
	l, err := endpoint.ListenTCP(net.JoinHostPort(host, strconv.Itoa(ForwardPort)))
	if err != nil {
		return endpoint.ListenTCP(net.JoinHostPort(host, "0"))
	}
	return l, nil
}

func (c *GatewayConfig) parseAdvertised() error {
	listeners := len(c.ISCSIListen) + len(c.NVMeListen)
	for _, text := range c.PortalAdvertise {
		a, err := netip.ParseAddrPort(text)
		if ip, notBare := netip.ParseAddr(text); notBare == nil {
			a, err = netip.AddrPortFrom(ip, 0), nil
		}
		if err != nil || a.Addr().IsUnspecified() {
			return plain.UsageErrorf("--portal-advertise %q: give the IP address that hosts connect to, as IP or IP:PORT", text)
		}
		c.advertised = append(c.advertised, a)
	}
	if n := len(c.advertised); n == 1 && c.advertised[0].Port() == 0 {
		c.advertised = slices.Repeat(c.advertised, listeners)
	} else if n != 0 && n != listeners {
		return plain.UsageErrorf("--portal-advertise names %d addresses for %d listeners: give one without a port, or one for each of --iscsi-listen and then --nvme-listen", n, listeners)
	}
	return nil
}

// advertise gives the next listeners of portals the addresses that hosts see.
func (p *gatewayParts) advertise(listeners []net.Listener) {
	for i, l := range listeners {
		if c := p.config; len(c.advertised) > 0 {
			as := net.TCPAddrFromAddrPort(c.advertised[0])
			as.Port = cmp.Or(as.Port, l.Addr().(*net.TCPAddr).Port)
			listeners[i], c.advertised = multipath.Advertised{Listener: l, As: as}, c.advertised[1:]
		}
	}
}

func (p *gatewayParts) drainUnits(ctx context.Context, gateway string, on *bool) (left []*controlpb.RemainingUnit, _ error) {
	m := p.mesh.Load()
	if m == nil {
		return nil, fmt.Errorf("%w: this gateway shares no units with others: that needs --mds, and --iscsi-listen or --nvme-listen, without --forward-listen off", backend.ErrNotSupported)
	}
	units, err := m.Drain(ctx, gateway, on)
	for _, u := range units {
		left = append(left, &controlpb.RemainingUnit{Volume: []byte(u.Volume), Why: []byte(u.Why)})
	}
	return left, err
}

func (p *gatewayParts) listPortals(ctx context.Context, r *controlpb.PortalsRequest) (_ *controlpb.PortalList, err error) {
	list := new(controlpb.PortalList)
	if r.GetIscsi() && p.config.Store.HasCluster() {
		list.Addresses, list.ReadOnly, err = multipath.Announced(ctx, p.store.Meta, "iscsi")
		return list, err
	} else if r.GetIscsi() {
		own, _ := p.portalListeners.Load("iscsi")
		listeners, _ := own.([]net.Listener)
		list.Addresses = multipath.PortalsOf(listeners)
		if p.config.Store.ReadOnly {
			list.ReadOnly = list.Addresses
		}
		return list, nil
	}
	reached, err := netip.ParseAddrPort(r.GetReached())
	if err != nil {
		return nil, fmt.Errorf("%w: the portal %q: NVMe hosts need an IP address", backend.ErrInvalid, r.GetReached())
	} else if s := p.nvme.Load(); s != nil {
		list.Addresses = s.Portals(ctx, net.TCPAddrFromAddrPort(reached))
	}
	return list, nil
}
