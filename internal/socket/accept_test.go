package socket

import (
	"errors"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
)

type scripted struct {
	net.Listener
	results []error
}

func (l *scripted) Accept() (net.Conn, error) {
	err := l.results[0]
	l.results = l.results[1:]
	if err != nil {
		return nil, &net.OpError{Op: "accept", Err: os.NewSyscallError("accept4", err)}
	}
	return new(net.TCPConn), nil
}

func TestOnlyAClosedOrBrokenListenerEndsTheLoop(t *testing.T) {
	for _, last := range []error{net.ErrClosed, syscall.EINVAL} {
		synctest.Test(t, func(t *testing.T) {
			l := &scripted{results: []error{syscall.EMFILE, syscall.ENFILE, nil, syscall.ENOBUFS, syscall.EPROTO, nil, last}}
			waits, served := 0, 0
			if err := AcceptEach(l, func(error) { waits++ }, func(net.Conn) { served++ }); !errors.Is(err, last) || waits != 2 || served != 2 {
				t.Errorf("%d waits and %d connections before %v", waits, served, err)
			}
		})
	}
}
