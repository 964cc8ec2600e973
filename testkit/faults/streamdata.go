package faults

import (
	"context"
	"net"

	"github.com/opencurve/curve-nbd/internal/socket"
)

// DataMethod is the Method of the frames on a data connection. They have the prefix of gRPC's messages.
const DataMethod = "data"

// isData says that a connection does not begin with the preface of HTTP/2.
func isData(conn socket.Conn) bool {
	first, err := conn.Peek(1)
	return err == nil && first[0] != 'P'
}

func (s *Streams) acceptData(l net.Listener) {
	for {
		client, err := l.Accept()
		if err != nil {
			return
		}
		s.running.Go(func() { s.forwardData(client) })
	}
}

// forwardData forwards a data connection as one RPC.
func (s *Streams) forwardData(client net.Conn) {
	c := s.connect(context.Background(), client).Value(connKey{}).(*conn)
	defer c.end()
	server, err := c.transport.DialContext(c.over, "", "")
	if err != nil {
		return
	}
	sinkOf := func(to net.Conn) *sink {
		return &sink{write: func(b []byte) error { _, err := to.Write(b); return err }, finish: func() { _ = c.upstream.CloseWrite() }}
	}
	f := &rpc{streams: s, conn: c, method: DataMethod, toServer: sinkOf(server), toClient: sinkOf(client)}
	if !s.begin(f) {
		return
	}
	defer s.running.Done()
	go func() {
		defer s.running.Done()
		f.requests(client, c.end)
	}()
	_ = f.forward(server, false, f.toClient) // until the server is gone
}

// resetting is a listener whose connections end with a reset when they are closed.
type resetting struct{ net.Listener }

func (l resetting) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if tcp, ok := conn.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0)
	}
	return conn, err
}
