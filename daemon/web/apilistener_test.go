package web

import (
	"errors"
	"io"
	"net"
	"testing"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/opencurve/curve-nbd/testkit"
)

func TestAddressHasALimitedNumberOfConnections(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.Must(t, err)
	defer l.Close()
	addresses, _ := lru.New[string, *addressLoad](1)
	accepted := make(chan net.Conn)
	go func() {
		for {
			conn, err := limitedListener{l, addresses}.Accept()
			if err != nil {
				return
			}
			accepted <- conn
		}
	}()
	dial := func() net.Conn {
		conn, err := net.Dial("tcp", l.Addr().String())
		testkit.Must(t, err)
		t.Cleanup(func() { conn.Close() })
		return conn
	}
	var last net.Conn
	for range connsPerAddress {
		dial()
		last = <-accepted
		defer last.Close()
	}
	if _, err := dial().Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("one more connection: %v", err)
	}
	last.Close()
	dial()
	testkit.Must(t, (<-accepted).Close())
}
