package nbd

import (
	"errors"
	"fmt"
	"net"
	"os"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/stream"
)

// Attachment is a connection that a server serves without a handshake.
type Attachment struct{ conn *conn }

// Attach serves a connection without a handshake and with simple replies, as the kernel expects. The server closes nc
// and releases h, also on an error. siblings, if not nil, are the connections of the same client. After Shutdown,
// Attach returns backend.ErrClosed.
func (s *Server) Attach(nc net.Conn, h *gateway.Handle, siblings *Siblings) (*Attachment, error) {
	a := &Attachment{}
	if s.Server.Attach(nc, func(sc *stream.Conn) stream.Client {
		a.conn = newConn(s, sc)
		a.conn.handle, a.conn.attached = h, true
		h.Introduce(a.conn)
		if siblings != nil {
			a.conn.siblings, a.conn.over = siblings, make(chan struct{})
			siblings.add(a.conn)
		}
		return a.conn
	}) {
		return a, nil
	}
	h.Release()
	return nil, errors.Join(fmt.Errorf("NBD server is shutting down: %w", backend.ErrClosed), nc.Close())
}

// Ended is closed when the connection is closed, its handle is released, and none of its
// requests is under way.
func (a *Attachment) Ended() <-chan struct{} { return a.conn.Ended() }

// Cut closes the connection, without replies to what is under way.
func (a *Attachment) Cut(reason string) { a.conn.Cut(reason) }

// Detach stops serving between two requests, answers those that were read, and returns the socket. Another process can
// continue to serve it, and the client notices nothing. Detach returns nil if the connection has already broken.
func (a *Attachment) Detach() *os.File {
	a.conn.In.Interrupt()
	<-a.Ended()
	return a.conn.detached
}

// detach duplicates the socket's descriptor, because the server closes its own.
func (c *conn) detach() error {
	unixConn, ok := c.Socket.(*net.UnixConn)
	if !ok {
		return fmt.Errorf("%w: only unix sockets can be detached", backend.ErrNotSupported)
	}
	f, err := unixConn.File()
	if err != nil {
		return err
	}
	c.detached = f
	return nil
}
