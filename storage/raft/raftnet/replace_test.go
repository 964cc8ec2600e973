package raftnet

import (
	"net"
	"sync"
	"testing"
)

// delayingListener holds up the handshake of its first connection, after the hello was answered and
// until resume is closed. It closes ended when that connection is closed.
type delayingListener struct {
	net.Listener
	first         sync.Once
	resume, ended chan struct{}
}

func (l *delayingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err == nil {
		l.first.Do(func() { conn = &delayedConn{conn, l.resume, sync.OnceFunc(func() { close(l.ended) })} })
	}
	return conn, err
}

type delayedConn struct {
	net.Conn
	resume <-chan struct{}
	end    func()
}

func (c *delayedConn) Write(b []byte) (int, error) {
	defer func() { <-c.resume }()
	return c.Conn.Write(b)
}

func (c *delayedConn) Close() error {
	defer c.end()
	return c.Conn.Close()
}

func TestALateHandshakeDoesNotBreakTheLinkThatReplacedIt(t *testing.T) {
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ln := &delayingListener{Listener: tcp, resume: make(chan struct{}), ended: make(chan struct{})}
	n, err := Start(Options{Self: 2, Listener: ln})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	resume := sync.OnceFunc(func() { close(ln.resume) })
	defer resume()
	dial := func() net.Conn {
		conn, err := net.Dial("tcp", ln.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		b := hello{version: wireVersion, kind: kindData, from: 1, to: 2, incarnation: 7, cluster: n.cluster}.encode()
		if _, err := conn.Write(b[:]); err != nil {
			t.Fatal(err)
		}
		if _, err := readHello(conn); err != nil {
			t.Fatal(err)
		}
		return conn
	}

	dial().Close()
	dial()
	var second *link
	eventually(t, "the second link is attached", func() bool {
		p := n.addPeer(1)
		p.mu.Lock()
		defer p.mu.Unlock()
		for l := range p.inbound {
			second = l
		}
		return second != nil
	})
	resume()
	<-ln.ended
	if second.isClosed() {
		t.Fatal("the first link has closed the second")
	}

	dial()
	eventually(t, "a third link replaces the second", second.isClosed)
}
