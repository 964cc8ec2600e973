package vhosttest

import (
	"net"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/vhost/internal/wire"
)

// DropDirtyLog passes connections on to a server until the listener is closed, but gives the server a dirty log that
// the client never sees. A test of live migration must fail behind it, or it proves nothing.
func DropDirtyLog(l *net.UnixListener, server string) {
	var passing sync.WaitGroup
	defer passing.Wait()
	for {
		client, err := l.AcceptUnix()
		if err != nil {
			return
		}
		to, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: server})
		if err != nil {
			_ = client.Close()
			continue
		}
		passing.Go(func() { pass(client, to) })
		passing.Go(func() { pass(to, client) })
	}
}

func pass(from, to *net.UnixConn) {
	defer from.Close()
	defer to.Close()
	for {
		m, err := wire.Read(from)
		if log, isShort := wire.Decode[wire.Log](m.Body); err == nil && m.Kind == wire.SetLogBase && isShort == nil {
			m.Close()
			var fd int
			if fd, err = unix.MemfdCreate("unseen", unix.MFD_CLOEXEC); err == nil {
				m.Files, err = []int{fd}, unix.Ftruncate(fd, int64(log.Offset+log.Size))
			}
		}
		if err == nil {
			err = m.Write(to)
		}
		m.Close()
		if err != nil {
			return
		}
	}
}
