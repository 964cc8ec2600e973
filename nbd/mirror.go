package nbd

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/stream"
)

// OptMirror is an option of ours. It has no data, and after its acknowledgement the connection carries the stream of a mirror
// from another site. So mirrors need no port, certificates or access rules of their own.
const OptMirror uint32 = 0x4356_0001

// MirrorPermit returns backend.ErrDenied unless the other site may write a volume or, with create, make it. The connection
// is cut when a permission that it has used is taken back.
type MirrorPermit func(volume string, create bool) error

// mirror answers OptMirror, and serves the connection to its end.
func (n *negotiation) mirror(ctx context.Context, data []byte) error {
	from, isTCP := n.Socket.RemoteAddr().(*net.TCPAddr)
	switch {
	case n.server.opts.Mirrors == nil || len(data) != 0:
		return n.reply(OptMirror, repErrUnsupported, "option %d is not supported", OptMirror)
	case isTCP && !from.IP.IsLoopback() && n.certificate.Load() == nil:
		return n.reply(OptMirror, repErrTLSRequired, "a mirror from another machine needs TLS and a certificate")
	}
	if err := n.Admit(func() error { return nil }); err != nil {
		return n.reply(OptMirror, repErrPolicy, "%v", err)
	}
	n.In.SetDeadline(time.Time{})
	if err := cmp.Or(n.reply(OptMirror, repAck, ""), n.Socket.SetWriteDeadline(time.Time{})); err != nil {
		return err
	}
	n.server.opts.Mirrors(ctx, tunnel{n.Conn}, func(volume string, create bool) error { return n.permitMirror(ctx, volume, create) })
	return errHandshakeOver
}

// permitMirror lets a site create only the volumes that a rule names. One for a directory was given to use what is there.
func (c *conn) permitMirror(ctx context.Context, volume string, create bool) error {
	access := c.encryption().Access
	if access == nil || c.certificate.Load() == nil {
		return nil
	}
	allowed := func() bool {
		rules, exact := access.(interface {
			Names(client, volume string) bool
		})
		_, write := access.May(c.client, volume)
		return write && (!create || exact && rules.Names(c.client, volume))
	}
	if !allowed() {
		if access.LookAgain(ctx); !allowed() {
			return fmt.Errorf("%w: the client %q may not write %q: `volume allow VOLUME --client NAME` there would let it, with the name of that very volume", backend.ErrDenied, c.client, volume)
		}
	}
	c.stay.Store(&stay{volume: volume, writes: true, next: c.stay.Load()})
	return nil
}

// tunnel is a connection as a plain stream of bytes.
type tunnel struct{ *stream.Conn }

func (t tunnel) Read(p []byte) (int, error) {
	for len(t.In.Bytes()) == 0 {
		if err := t.In.Fill(false); err != nil {
			return 0, err
		}
	}
	n := copy(p, t.In.Bytes())
	t.In.Skip(n)
	return n, nil
}

func (t tunnel) Write(p []byte) (int, error) { return len(p), t.Out.Write([][]byte{p}) }

func (t tunnel) Close() error {
	t.Fail(nil)
	return nil
}
