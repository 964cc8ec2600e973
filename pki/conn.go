package pki

import (
	"crypto/x509"
	"net"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/socket"
)

// conn is an encrypted connection to a known peer.
type conn struct {
	*socket.TLS
	links *Links
	peer  *x509.Certificate
	uuid  string // see backend.Peer
	// judged is the trust against which the peer was last checked. Only the goroutine of Links.Follow uses it.
	judged *trust
	// refused is called if the server refuses this client's certificate. It is nil on the server's side.
	refused func(error)
}

// Close implements net.Conn.
func (c *conn) Close() error {
	c.links.open.Delete(c)
	return c.TLS.Close()
}

// RemoteAddr implements net.Conn.
func (c *conn) RemoteAddr() net.Addr {
	who := nameIn(c.peer)
	return backend.Peer{Addr: c.TLS.RemoteAddr(), Role: string(who.Role), Name: who.Name, UUID: c.uuid}
}

// Read implements net.Conn.
func (c *conn) Read(b []byte) (int, error) {
	n, err := c.TLS.Read(b)
	if err != nil {
		err = explain(err) // with TLS 1.3, a client learns only now that it was refused
		if c.refused != nil && isAlert(err) {
			c.refused(err)
		}
	}
	return n, err
}
