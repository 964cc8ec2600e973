package daemon

import (
	"fmt"
	"net"
	"slices"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/internal/localuser"
	"github.com/opencurve/curve-nbd/operate/endpoint"
)

// refusalLines is the burst of refused page requests that is logged. After that, one a second is.
const refusalLines = 50

// admitToNBD decides whether to admit a client without a certificate. A client on another machine gets this far only if
// --nbd-tls allows it.
func (p *gatewayParts) admitToNBD(listener net.Addr, client net.Conn) error {
	if !endpoint.IsLoopback(client.LocalAddr()) && !endpoint.IsOwn(client.RemoteAddr().(*net.TCPAddr).IP) {
		return nil
	}
	gid, named := p.nbdGroups[listener.String()]
	if !named {
		gid = -1
	}
	cure := fmt.Sprintf("name one of its groups with --nbd-listen '%s:%s?group=GROUP'", listener.Network(), listener)
	return localuser.Admit(client, p.config.withControlGroup(gid), cure)
}

// admitToPage returns the check for local users who request the page without a certificate.
func (c *GatewayConfig) admitToPage() func(net.Conn) error {
	groups := c.withControlGroup(c.optionalGroup("--page-group", c.PageGroup))
	lines := rate.NewLimiter(1, refusalLines)
	return func(client net.Conn) error {
		err := localuser.Admit(client, groups, "name one of its groups with `serve --page-group GROUP`")
		if err != nil && lines.Allow() {
			c.Log.Warn("viewer of the page refused", "remote", client.RemoteAddr().String(), "reason", err)
		}
		return err
	}
}

// withControlGroup returns gid and the control group, which has the rights of the gateway's user. It omits those that
// are -1.
func (c *GatewayConfig) withControlGroup(gid int) []int {
	return slices.DeleteFunc([]int{gid, c.controlGID}, func(gid int) bool { return gid < 0 })
}
