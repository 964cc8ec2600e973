package nbd

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/opencurve/curve-nbd/gateway"
)

// Access says which volumes the clients with a certificate may use. Package access has one.
type Access interface {
	// May does no IO.
	May(client, volume string) (read, write bool)
	// LookAgain brings in what was changed elsewhere.
	LookAgain(context.Context)
}

// stay is what the watchdog needs to know of a client that is in the transmission phase.
type stay struct {
	volume string
	writes bool
	// next is a further volume of a mirror.
	next *stay
}

var errNotAllowed = errors.New("not allowed")

// checkUser returns the error of Options.Admit for a client without a certificate, and logs it once.
func (c *conn) checkUser() error {
	if c.server.opts.Admit == nil || c.certificate.Load() != nil {
		return nil
	}
	if !c.judged {
		c.judged, c.unwelcome = true, c.server.opts.Admit(c.Listener().Addr(), c.Socket)
		if c.unwelcome != nil && c.server.strangers.Allow() {
			c.server.log.Warn("client refused", "remote", c.Remote(), "reason", c.unwelcome)
		}
	}
	return c.unwelcome
}

// permit says whether the client may write to a volume. errNotAllowed if it may not even read. Whether
// there is such a volume it does not learn.
func (c *conn) permit(ctx context.Context, volume string) (writes bool, err error) {
	access := c.encryption().Access
	if access == nil || c.certificate.Load() == nil {
		return true, nil
	}
	read, write := access.May(c.client, volume)
	if !read {
		access.LookAgain(ctx)
		read, write = access.May(c.client, volume)
	}
	if !read && (c.client == "" || strings.ContainsAny(volume+c.client, " \t\n\"'`$;&|<>()\\")) { // no command to paste
		return false, fmt.Errorf("%w: no rule of `volume allow` lets the client %q use %q; a client's name is its CN", errNotAllowed, c.client, volume)
	} else if !read {
		return false, fmt.Errorf("%w: `volume allow %s --client %s` would let this client use it", errNotAllowed, volume, c.client)
	}
	return write, nil
}

// permitted are those of some volumes that the client may use.
func (c *conn) permitted(volumes []string) []string {
	access := c.encryption().Access
	if access == nil || c.certificate.Load() == nil {
		return volumes
	}
	var own []string
	for _, v := range volumes {
		if read, _ := access.May(c.client, v); read {
			own = append(own, v)
		}
	}
	return own
}

// checkPermission returns an error when the client may no longer do what it could when it came.
func (c *conn) checkPermission() error {
	access, now := c.encryption().Access, c.stay.Load()
	if access == nil || now == nil || c.certificate.Load() == nil {
		return nil
	}
	for ; now != nil; now = now.next {
		if read, write := access.May(c.client, now.volume); !read || now.writes && !write {
			return errNotAllowed
		}
	}
	return nil
}

// begin notes what the client may do from now on.
func (c *conn) begin(writes bool) {
	c.readOnly = !writes
	c.stay.Store(&stay{volume: c.handle.Info().Name, writes: writes})
}

// restrict is info as a client sees it that may write, or not.
func restrict(info gateway.Info, writes bool) gateway.Info {
	info.ReadOnly = info.ReadOnly || !writes
	return info
}
