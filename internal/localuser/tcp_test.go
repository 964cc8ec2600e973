package localuser

import (
	"net"
	"os"
	"testing"
)

func TestLocalTCPClientIsKnownByItsProcess(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	from, to := conn.LocalAddr().(*net.TCPAddr), l.Addr().(*net.TCPAddr)
	got := ProcessAt(from, to)
	if got != os.Getpid() {
		t.Errorf("the client is process %d, want %d", got, os.Getpid())
	}
	got = ProcessAt(to, &net.TCPAddr{IP: to.IP, Port: 1})
	if got != 0 {
		t.Errorf("a listener on the client's port passes for its process %d", got)
	}
}
