package virtual

import (
	"net"
	"sync/atomic"
)

// WithMTU returns a connection that silently loses a write of more than mtu bytes while drop is set. It then loses all
// later writes too, because TCP delivers nothing past a gap.
func WithMTU(conn net.Conn, mtu int, drop *atomic.Bool) net.Conn {
	return &lossyConn{Conn: conn, drop: drop, mtu: mtu}
}

type lossyConn struct {
	net.Conn
	drop *atomic.Bool
	mtu  int
	lost atomic.Bool
}

func (c *lossyConn) Write(b []byte) (int, error) {
	if c.drop.Load() && len(b) > c.mtu {
		c.lost.Store(true)
	}
	if c.lost.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}
