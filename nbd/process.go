package nbd

import (
	"fmt"
	"net"

	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/internal/localuser"
	"github.com/opencurve/curve-nbd/internal/process"
)

// identify says who the client is: a process of this machine if that can be found out, and otherwise an address. NBD does
// not say which connections belong to one client, so all those with the same identity and certificate count as one.
func (c *conn) identify() attach.Writer {
	pid, name := c.Peer().PID, c.Peer().Address
	from, isTCP := c.Socket.RemoteAddr().(*net.TCPAddr)
	if isTCP {
		pid, name = localuser.ProcessAt(from, c.Socket.LocalAddr().(*net.TCPAddr)), from.IP.String()
	}
	id, err := process.Identify(pid)
	if err == nil {
		name = fmt.Sprint("pid:", pid)
	}
	if c.client != "" {
		name = c.client + "@" + name
	}
	return attach.Writer{Name: name, Process: id}
}

// noteEnd tells the gateway whether the client has disconnected in an orderly way. Several programs may share an
// address. So unless the client is a known process, only a connection that has written counts.
func (c *conn) noteEnd() {
	if c.wrote || c.isProcess {
		c.handle.Attachment().Goodbye(c.disconnected)
	}
}
