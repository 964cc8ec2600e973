package replicated_test

import (
	"errors"
	"io"
	"net"
	"testing"

	"github.com/opencurve/curve-nbd/storage/mds/replicated"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

func TestSplitTellsLinksFromClients(t *testing.T) {
	tier.SkipQuick(t)
	on, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	links, rest := replicated.Split(on)
	dial := func(words string) net.Conn {
		conn, err := net.Dial("tcp", on.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		if _, err := io.WriteString(conn, words); err != nil {
			t.Fatal(err)
		}
		return conn
	}
	dial("") // says nothing, and is in nobody's way
	for _, c := range []struct {
		words string
		to    net.Listener
	}{{"PRI * HTTP/2.0\r\n\r\n", rest}, {raftnet.FirstWords + "and more", links}, {"GET / HTTP/1.1\r\n", rest}} {
		dial(c.words)
		conn, err := c.to.Accept()
		if err != nil {
			t.Fatal(err)
		}
		got := make([]byte, len(c.words))
		if _, err := io.ReadFull(conn, got); err != nil || string(got) != c.words {
			t.Errorf("read %q, %v, want %q", got, err, c.words)
		}
		conn.Close()
	}
	if err := links.Close(); err != nil {
		t.Error(err)
	}
	if _, err := links.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("accept on a closed part: %v", err)
	}
	dial("hello")
	if conn, err := rest.Accept(); err != nil {
		t.Errorf("the other part: %v", err)
	} else {
		conn.Close()
	}
	if err := rest.Close(); err != nil {
		t.Error(err)
	}
	if conn, err := net.Dial("tcp", on.Addr().String()); err == nil {
		conn.Close()
		t.Error("the address is still open")
	}
}
