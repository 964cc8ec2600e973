package nbd

import (
	"context"
	"io"
	"slices"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/gateway/stream"
)

// Siblings are the connections of one client. When one fails, a client such as the kernel resends its requests over
// another. The old copy of a write must not land after a newer write. So before a connection serves a request, it waits
// until every sibling that the client has closed has no request in flight.
//
// The client closes a connection before it resends. So if all siblings are still open after a request was read, none of
// them has an older copy of it.
type Siblings struct {
	mu    sync.Mutex // guards all below
	conns []*conn
	// hungUp polls all connections at once; nil while there are not several.
	hungUp *hangUps
}

func (s *Siblings) add(c *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.conns = append(s.conns, c)
	if s.hungUp != nil {
		s.hungUp.add(c)
	} else if len(s.conns) > 1 {
		s.hungUp = newHangUps(s.conns)
	}
}

// remove is called once c has no request in flight any more.
func (s *Siblings) remove(c *conn) {
	s.mu.Lock()
	s.conns = slices.DeleteFunc(s.conns, func(x *conn) bool { return x == c })
	if s.hungUp != nil {
		s.hungUp.remove(c)
		if len(s.conns) == 0 {
			s.hungUp.close()
			s.hungUp = nil
		}
	}
	s.mu.Unlock()
	close(c.over)
}

// closedByClient reports whether the client has closed c. Only if not, it returns another connection that the client has
// closed, or nil. Two closed connections therefore never wait for each other.
func (s *Siblings) closedByClient(c *conn) (self bool, other *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	// With one connection, the client has no other to resend on. A connection that is added later waits for this one.
	if len(s.conns) == 1 || s.hungUp.none() && !slices.ContainsFunc(s.conns, (*conn).wasCut) {
		return false, nil
	}
	if c.hung.up(c.Raw()) {
		return true, nil
	}
	for _, x := range s.conns {
		if x != c && x.hung.up(x.Raw()) {
			return false, x
		}
	}
	return false, nil
}

// awaitSiblings waits until the requests that were read from c may be served. It returns an
// error if they must not be, since the client sends them again elsewhere.
func (c *conn) awaitSiblings() error {
	if c.siblings == nil {
		return nil
	}
	for {
		self, other := c.siblings.closedByClient(c)
		if self {
			return io.EOF
		}
		if other == nil {
			return nil
		}
		select {
		case <-other.over:
		case <-c.Context().Done():
			return context.Cause(c.Context())
		}
	}
}

// hangUp finds out whether the client has closed a connection. Siblings.mu guards it.
type hangUp struct {
	ask func(fd uintptr) // made once, so that asking does not allocate
	yes bool
}

// up reports whether either side has closed the connection.
func (h *hangUp) up(raw syscall.RawConn) bool {
	if h.ask == nil {
		h.ask = func(fd uintptr) {
			fds := [1]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}
			n, _ := unix.Poll(fds[:], 0) // a failed poll counts as not hung up
			h.yes = n > 0 && fds[0].Revents&(unix.POLLRDHUP|unix.POLLHUP|unix.POLLERR) != 0
		}
	}
	h.yes = false
	return raw.Control(h.ask) != nil || h.yes
}

// wasCut says that c was closed on this side.
func (c *conn) wasCut() bool { return c.Context().Err() != nil }

// hangUps checks with one system call whether the client has closed any of several connections. It does not see
// connections that were closed on this side.
type hangUps struct {
	fd     int // an epoll instance, -1 if there is none: ask each connection then
	events [1]unix.EpollEvent
}

func newHangUps(conns []*conn) *hangUps {
	h := &hangUps{}
	var err error
	if h.fd, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC); err != nil {
		h.fd = -1
	}
	for _, c := range conns {
		h.add(c)
	}
	return h
}

func (h *hangUps) add(c *conn) {
	if h.fd < 0 {
		return
	}
	// An error means that c was closed on this side, which wasCut reports.
	_ = c.Raw().Control(func(fd uintptr) {
		if unix.EpollCtl(h.fd, unix.EPOLL_CTL_ADD, int(fd), &unix.EpollEvent{Events: unix.EPOLLRDHUP}) != nil {
			h.close()
		}
	})
}

// remove forgets c, whose socket another process may still use.
func (h *hangUps) remove(c *conn) {
	if h.fd < 0 {
		return
	}
	_ = c.Raw().Control(func(fd uintptr) { _ = unix.EpollCtl(h.fd, unix.EPOLL_CTL_DEL, int(fd), nil) })
}

func (h *hangUps) none() bool {
	if h.fd < 0 {
		return false
	}
	n, err := stream.PollNow(h.fd, h.events[:])
	return n == 0 && err == nil
}

func (h *hangUps) close() {
	if h.fd >= 0 {
		_ = unix.Close(h.fd)
		h.fd = -1
	}
}
