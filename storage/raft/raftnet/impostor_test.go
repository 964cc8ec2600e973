package raftnet

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// certified is a connection whose other side has proven a UUID.
type certified struct {
	net.Conn
	uuid string
}

func (c certified) RemoteAddr() net.Addr {
	return backend.Peer{Addr: c.Conn.RemoteAddr(), Role: "chunkserver", UUID: c.uuid}
}

// SetDeadline is ignored, so that a slow machine refuses nobody.
func (certified) SetDeadline(time.Time) error { return nil }

func TestBothEndsOfALinkProveWhoTheyAre(t *testing.T) {
	uuid := func(id backend.ServerID) string { return backend.UUIDOf([]byte{byte(id)}) }
	start := func(o Options) *Net {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		o.Listener, o.UUID = ln, uuid
		n, err := Start(o)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { n.Close() })
		return n
	}
	for _, proves := range []struct{ dialer, answerer backend.ServerID }{{1, 2}, {3, 2}, {1, 3}} {
		near, far := net.Pipe()
		one := start(Options{Self: 1, Dial: func(context.Context, string) (net.Conn, error) { return certified{near, uuid(proves.answerer)}, nil }})
		go start(Options{Self: 2}).answerHello(certified{far, uuid(proves.dialer)})
		_, err := one.addPeer(2).dial(t.Context(), kindData, "")
		if honest := proves.dialer == 1 && proves.answerer == 2; (err == nil) != honest {
			t.Errorf("%+v: %v", proves, err)
		}
		near.Close()
	}
}
