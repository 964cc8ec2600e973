package events

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/user"
	"strconv"

	"google.golang.org/grpc/peer"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/socket"
)

// User names the user of a process. After sudo that is "alice as root", by the login user that the kernel keeps.
func User(pid, uid int) string {
	name := func(uid int) string {
		if u, err := user.LookupId(strconv.Itoa(uid)); err == nil {
			return u.Username
		}
		return fmt.Sprint("uid ", uid)
	}
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/loginuid", pid))
	if login, err := strconv.ParseInt(string(text), 10, 32); err == nil && int(login) != uid { // 2^32-1 means none
		return name(int(login)) + " as " + name(uid)
	}
	return name(uid)
}

// WithUsers wraps the listener of a unix socket, so that ByGatewayCaller knows its clients.
func WithUsers(l net.Listener) net.Listener { return userListener{l} }

// ByGatewayCaller attributes an event to the user who makes a call on a listener of WithUsers, or to a remote caller.
func ByGatewayCaller(ctx context.Context, e Event) Event {
	if by := backend.RemoteCallerOf(ctx); by.Role != "" {
		e.Who, e.From = by.Role+" "+by.Name, by.Address
		if by.Tenant.Name != "" {
			e.Source = Tenant
		}
		return e
	}
	e.Who = "unknown"
	if p, ok := peer.FromContext(ctx); ok {
		if a, ok := p.Addr.(userAddr); ok {
			e.Who = a.user
		}
	}
	return e
}

type (
	userListener struct{ net.Listener }
	userConn     struct {
		net.Conn
		user string
	}
	userAddr struct {
		net.Addr
		user string
	}
)

func (c userConn) RemoteAddr() net.Addr { return userAddr{c.LocalAddr(), c.user} }

func (l userListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if pid, uid, known := socket.Peer(conn); known {
		conn = userConn{conn, User(pid, uid)}
	}
	return conn, err
}
