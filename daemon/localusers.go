package daemon

import (
	"fmt"
	"net"
	"slices"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/internal/localuser"
	"github.com/opencurve/curve-nbd/operate/endpoint"
)

// refusalLines refusals of the page are logged at once, and then one a second.
const refusalLines = 50

// admitToNBD judges a client without a certificate. One on another machine gets this far only if --nbd-tls lets it.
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

// admitToPage returns the judge of the users of this machine who ask for the page without a certificate.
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

// withControlGroup lists a group, which may be -1 for none, and the group that has the rights of the gateway's user.
func (c *GatewayConfig) withControlGroup(gid int) []int {
	return slices.DeleteFunc([]int{gid, c.controlGID}, func(gid int) bool { return gid < 0 })
}
