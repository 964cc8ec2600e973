package chunkserver

import (
	"bytes"
	"context"
	"net"
	"slices"
	"sync"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

// pausingConn stops reading once, in the middle of the first large reply.
type pausingConn struct {
	net.Conn
	read  int
	pause func()
}

func (c *pausingConn) Read(p []byte) (int, error) {
	if c.read > 300<<10 {
		c.pause()
	}
	n, err := c.Conn.Read(p)
	c.read += n
	return n, err
}

func TestReadCanBeCancelledInTheMiddleOfItsReply(t *testing.T) {
	paused := make(chan struct{})
	pause := sync.OnceFunc(func() { paused <- struct{}{}; <-paused })
	h := newHeldReads(t, 1, func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		return &pausingConn{Conn: conn, pause: pause}, err
	})
	want := bytes.Repeat([]byte("0123456"), 150_000)[:1<<20]
	read := func() (*backend.Op, completion) {
		op := newOp(backend.OpRead, 0, 1<<20)
		outcome, arrived := start(h.client, op), <-h.held
		copy(arrived.Data, want)
		arrived.Done.OpDone(arrived)
		return op, outcome
	}
	cancelled, outcome := read()
	<-paused
	h.client.Cancel(cancelled)
	if outcome.wait(t) == nil {
		t.Error("half a reply has completed the read")
	}
	clear(cancelled.Data)
	close(paused)
	if next, outcome := read(); outcome.wait(t) != nil || !bytes.Equal(next.Data, want) {
		t.Errorf("the next read is wrong: %v", next.Err)
	}
	if slices.Max(cancelled.Data) != 0 {
		t.Error("the buffer was changed after its read had completed")
	}
}
