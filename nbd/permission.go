package nbd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
)

// Access says which volumes the clients with a certificate may use. Package access has one.
type Access interface {
	// May says what a client may do with the volume or snapshot that has this name and id. It does no IO.
	May(client, volume string, id backend.VolumeID) (read, write bool)
	// Check is May for a client that connects, and may ask the metadata. With the id 0, it goes by the name alone.
	Check(ctx context.Context, client, volume string, id backend.VolumeID) (read, write bool)
	// MayCreate says whether a mirror may create a volume. Created says that it has, and lets it use that volume.
	MayCreate(ctx context.Context, client, volume string) bool
	Created(ctx context.Context, client, volume string, id backend.VolumeID) error
}

// stay records which volume a client in the transmission phase uses, so that checkPermission can check it again. It is
// not changed once stored.
type stay struct {
	volume string
	id     backend.VolumeID
	writes bool
	// next is the next volume, on a mirror's connection that uses several.
	next *stay
}

var errNotAllowed = errors.New("not allowed")

// checkUser applies Options.Admit to a client without a certificate. It calls Admit only once for a connection, and
// logs a refusal.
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

// access returns nil if no rules restrict the client.
func (c *conn) access() Access {
	if c.certificate.Load() == nil {
		return nil
	}
	return c.encryption().Access
}

// permit describes a volume, and reports whether the client may write to it. If the client may not even read, permit
// returns errNotAllowed whether or not the volume exists, so that names do not leak.
func (c *conn) permit(ctx context.Context, volume string) (info gateway.Info, writes bool, err error) {
	info, err = c.server.gateway.Describe(ctx, volume)
	if c.access() == nil {
		return info, true, err
	}
	read, write := c.access().Check(ctx, c.client, cmp.Or(info.Name, volume), info.ID)
	if refused := c.server.opts.Refused; !read && refused != nil {
		refused(c.client, c.Remote(), volume)
	}
	if !read && (c.client == "" || strings.ContainsAny(volume+c.client, " \t\n\"'`$;&|<>()\\")) { // no command to paste
		return gateway.Info{}, false, fmt.Errorf("%w: no rule of `volume allow` lets the client %q use %q; a client's name is its CN", errNotAllowed, c.client, volume)
	} else if !read {
		return gateway.Info{}, false, fmt.Errorf("%w: `volume allow %s --client %s` would let this client use it", errNotAllowed, volume, c.client)
	}
	return info, write, err
}

// permitted returns those of the given volumes that the client may read.
func (c *conn) permitted(volumes []gateway.Listed) []gateway.Listed {
	access := c.access()
	if access == nil {
		return volumes
	}
	var own []gateway.Listed
	for _, v := range volumes {
		if read, _ := access.May(c.client, v.Name, v.ID); read {
			own = append(own, v)
		}
	}
	return own
}

// checkPermission returns an error if the client has lost a right that it had when it opened the export.
func (c *conn) checkPermission() error {
	access := c.access()
	for now := c.stay.Load(); access != nil && now != nil; now = now.next {
		if read, write := access.May(c.client, now.volume, now.id); !read || now.writes && !write {
			return errNotAllowed
		}
	}
	return nil
}

// begin records the volume and the rights with which the client enters the transmission phase.
func (c *conn) begin(writes bool) {
	c.readOnly = !writes
	info := c.handle.Info()
	c.stay.Store(&stay{volume: info.Name, id: info.ID, writes: writes})
}

// restrict returns info as the client should see it: read-only unless it may write.
func restrict(info gateway.Info, writes bool) gateway.Info {
	info.ReadOnly = info.ReadOnly || !writes
	return info
}
