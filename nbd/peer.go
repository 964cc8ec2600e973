package nbd

import (
	"fmt"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/socket"
)

// Peer implements gateway.Link.
func (c *conn) Peer() gateway.Peer {
	if c.attached {
		return gateway.Peer{Address: "kernel", UID: -1, Kernel: true}
	}
	if pid, uid, known := socket.Peer(c.Socket); known {
		return gateway.Peer{Address: fmt.Sprintf("pid:%d", pid), PID: pid, UID: uid}
	}
	return gateway.Peer{Address: c.Remote(), UID: -1}
}

// HungUp implements gateway.Link.
func (c *conn) HungUp() bool {
	var h hangUp
	return c.Raw() != nil && h.up(c.Raw())
}
