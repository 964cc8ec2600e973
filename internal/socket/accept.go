package socket

// This file has the accept loop of all servers of this program.

import (
	"errors"
	"net"
	"slices"
	"syscall"
	"time"

	"github.com/opencurve/curve-nbd/internal/timing"
)

var pause = timing.Backoff{First: time.Millisecond, Last: 100 * time.Millisecond}

// temporaryErrnos are the temporary errors of accept(2) that Go does not call temporary. They concern one connection or a
// shortage.
var temporaryErrnos = []syscall.Errno{
	syscall.ENOBUFS, syscall.ENOMEM, syscall.EPERM, syscall.EPROTO, syscall.ENOPROTOOPT, syscall.EOPNOTSUPP,
	syscall.ENETDOWN, syscall.ENETUNREACH, syscall.EHOSTDOWN, syscall.EHOSTUNREACH, syscall.ENONET,
}

// Accept returns the next connection, or the error of a listener that is closed or broken. It retries after all other
// errors, such as a lack of file descriptors, since connected clients are still served and some will leave. The
// function waits, unless nil, is called with the first such error.
func Accept(l net.Listener, waits func(error)) (net.Conn, error) {
	for n := 0; ; n++ {
		conn, err := l.Accept()
		if !isTemporary(err) {
			return conn, err
		}
		if n == 0 && waits != nil {
			waits(err)
		}
		time.Sleep(pause.At(n))
	}
}

// AcceptEach passes the connections of Accept to handle, one at a time, and returns its error.
func AcceptEach(l net.Listener, waits func(error), handle func(net.Conn)) error {
	for {
		conn, err := Accept(l, waits)
		if err != nil {
			return err
		}
		handle(conn)
	}
}

func isTemporary(err error) bool {
	var temporary interface{ Temporary() bool }
	errno, _ := errors.AsType[syscall.Errno](err)
	return !errors.Is(err, net.ErrClosed) && (slices.Contains(temporaryErrnos, errno) || errors.As(err, &temporary) && temporary.Temporary())
}
