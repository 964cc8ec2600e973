package raftnet

import (
	"fmt"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

func TestPausesBetweenDials(t *testing.T) {
	refused := fmt.Errorf("dial: %w", syscall.ECONNREFUSED)
	for _, c := range []struct {
		err        error
		last, want time.Duration
	}{
		{refused, 0, redialPause.First},
		{refused, redialPause.First, 2 * redialPause.First},
		{refused, redialPause.Last, redialPause.Last},
		{fmt.Errorf("%w: it is 7", errWrongServer), 0, wrongServerPause},
		{refused, wrongServerPause, redialPause.Last}, // the other one has ended
	} {
		if got := redialAfter(c.err, c.last); got != c.want {
			t.Errorf("after %v and %v: %v, want %v", c.err, c.last, got, c.want)
		}
	}
}

// TestAPeerIsFoundAfterAStranger: chunkserver 3 is lost, and 2 has its address. When 3 is back at the
// same address or at another one, it is linked again.
func TestAPeerIsFoundAfterAStranger(t *testing.T) {
	start := func(id backend.ServerID, address string) (*Net, string) {
		t.Helper()
		ln, err := net.Listen("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		n, err := Start(Options{Self: id, Cluster: "test", Listener: ln})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { n.Close() })
		return n, ln.Addr().String()
	}
	await := func(what string, ok func() bool) {
		t.Helper()
		for deadline := time.Now().Add(time.Minute); !ok(); time.Sleep(time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("not in time: %s", what)
			}
		}
	}
	one, at := start(1, "127.0.0.1:0")
	two, former := start(2, "127.0.0.1:0")
	one.SetAddresses(map[backend.ServerID]string{3: former})
	await("a call at the stranger", func() bool { return two.peer(1) != nil })
	if one.peer(3).control.Load() != nil {
		t.Fatal("a stranger is taken for the peer")
	}
	two.Close()
	three, _ := start(3, former)
	three.SetAddresses(map[backend.ServerID]string{1: at})
	await("a link to the peer", func() bool { return one.peer(3).control.Load() != nil })
}
