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

// OptMirror is a private NBD option of curve-nbd. It has no data, and after its acknowledgement the connection carries
// the stream of a mirror from another site. So mirrors need no port, certificates or access rules of their own.
const OptMirror uint32 = 0x4356_0001

// MirrorPeer is the other site of a mirror.
type MirrorPeer interface {
	// Who returns the name in its certificate, or "", and its address.
	Who() (client, address string)
	// MayWrite returns backend.ErrDenied unless the peer may write a volume. The connection is cut if that right is
	// withdrawn later.
	MayWrite(ctx context.Context, volume string, id backend.VolumeID) error
	// MayCreate returns backend.ErrDenied unless the peer may create a volume.
	MayCreate(ctx context.Context, volume string) error
	// Created records that the peer has created a volume, and lets it write to that volume.
	Created(ctx context.Context, volume string, id backend.VolumeID) error
}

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
	n.server.opts.Mirrors(ctx, tunnel{n.Conn}, mirrorPeer{n.conn})
	return errHandshakeOver
}

type mirrorPeer struct{ *conn }

func (p mirrorPeer) Who() (client, address string) { return p.client, p.Remote() }

func (p mirrorPeer) MayWrite(ctx context.Context, volume string, id backend.VolumeID) error {
	if p.access() == nil {
		return nil
	}
	_, write := p.access().Check(ctx, p.client, volume, id)
	if !write {
		return fmt.Errorf("%w: the client %q may not write %q: `volume allow VOLUME --client NAME` there would let it", backend.ErrDenied, p.client, volume)
	}
	p.stay.Store(&stay{volume: volume, id: id, writes: true, next: p.stay.Load()})
	return nil
}

func (p mirrorPeer) MayCreate(ctx context.Context, volume string) error {
	if p.access() == nil || p.access().MayCreate(ctx, p.client, volume) {
		return nil
	}
	return fmt.Errorf("%w: the client %q may not create %q: `volume allow VOLUME --client NAME --create` there would let it, if no volume has that name", backend.ErrDenied, p.client, volume)
}

func (p mirrorPeer) Created(ctx context.Context, volume string, id backend.VolumeID) error {
	if p.access() == nil {
		return nil
	}
	return p.access().Created(ctx, p.client, volume, id)
}

// tunnel is a connection as a plain stream of bytes.
type tunnel struct{ *stream.Conn }

func (t tunnel) Read(p []byte) (int, error) { return t.In.Read(p) }

func (t tunnel) Write(p []byte) (int, error) { return len(p), t.Out.Write([][]byte{p}) }

func (t tunnel) Close() error {
	t.Fail(nil)
	return nil
}
