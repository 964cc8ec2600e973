package stream

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"

	"github.com/opencurve/curve-nbd/internal/socket"
)

// Conn is a connection with its input and output.
type Conn struct {
	// Socket is for addresses and the write deadline only. Read and write through In and Out, which StartTLS replaces.
	Socket net.Conn
	In     *Input
	Out    *Output

	server *Server
	client Client
	ctx    context.Context
	cancel context.CancelCauseFunc
	ended  chan struct{}

	listener *listener // nil for a connection from Server.Attach
	newcomer *handshakeSlot
	admitted bool
}

func newConn(s *Server, nc net.Conn) *Conn {
	c := &Conn{Socket: nc, In: newInput(nc, &s.clock), Out: newOutput(nc, &s.clock), server: s, ended: make(chan struct{})}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	return c
}

// end closes the connection, and frees its slot and its buffers.
func (c *Conn) end() {
	if below := c.In.below; below != nil {
		if c.ctx.Err() == nil {
			below.sendCloseNotify()
		}
		below.in.free()
	}
	c.Fail(nil)
	c.In.free()
	if c.listener == nil {
		return
	}
	c.newcomer.release()
	if c.admitted {
		c.listener.clients.Add(-1)
	}
}

// Context ends, with the cause, when the connection does.
func (c *Conn) Context() context.Context { return c.ctx }

// Ended is closed when Serve has returned and the connection is closed.
func (c *Conn) Ended() <-chan struct{} { return c.ended }

// Clock returns nanoseconds since the server started. It is coarse, and cheap to read.
func (c *Conn) Clock() int64 { return c.server.clock.Load() }

// Raw gives access to the socket's descriptor; nil without one.
func (c *Conn) Raw() syscall.RawConn {
	if c.In.below != nil {
		return c.In.below.in.raw
	}
	return c.In.raw
}

// Listener returns the listener that accepted the connection, or nil for one from Server.Attach.
func (c *Conn) Listener() net.Listener {
	if c.listener == nil {
		return nil
	}
	return c.listener.Listener
}

// Remote is the peer's address, or the name of the network if it has none.
func (c *Conn) Remote() string {
	if a := c.Socket.RemoteAddr(); a != nil && a.String() != "" && a.String() != "@" {
		return a.String()
	}
	return c.Socket.LocalAddr().Network()
}

// ErrCrowded ends a connection that was silent in its handshake while others needed its slot.
var ErrCrowded = errors.New("quiet in the handshake while others came")

// ErrFull means that the listener has MaxConnections clients.
var ErrFull = errors.New("no place is free")

// Heard notes progress in the handshake. Connections without any progress lose their handshake slots first.
func (c *Conn) Heard() { c.newcomer.noteHeard() }

// Admit ends the handshake. If begin succeeds, the connection trades its handshake slot for one of the listener's
// MaxConnections, and can no longer be displaced. If none is free, Admit returns ErrFull and does not call begin.
func (c *Conn) Admit(begin func() error) error {
	l, limit := c.listener, c.server.opts.MaxConnections
	if l.clients.Add(1) > int64(limit) {
		l.clients.Add(-1)
		l.crowded.Do(func() { c.server.opts.Logger.Warn("client refused: too many", "limit", limit) })
		return fmt.Errorf("%w: %d clients are connected at this address; serve --max-connections allows no more", ErrFull, limit)
	}
	if err := begin(); err != nil {
		l.clients.Add(-1)
		return err
	}
	c.admitted = true
	c.newcomer.release()
	socket.GrowSendBuffer(c.Socket) // only now, because thousands of connections may be in the handshake
	return nil
}

// CutOff is the cause of Conn.Context when the gateway has ended the connection. Its value is the reason.
type CutOff string

func (c CutOff) Error() string { return string(c) }

// Cut ends the connection for a reason that the protocol logs.
func (c *Conn) Cut(reason string) { c.Fail(CutOff(reason)) }

// Fail ends the connection at once.
func (c *Conn) Fail(cause error) {
	c.cancel(cause)
	_ = c.Socket.Close()
}

// Drain implements Client: reads end with ErrDraining.
func (c *Conn) Drain() {
	c.In.draining.Store(true)
	_ = c.Socket.SetReadDeadline(time.Now())
}

// Draining says that Drain was called.
func (c *Conn) Draining() bool { return c.In.draining.Load() }

// Check implements Client. It cuts off a peer that for StallTimeout has sent nothing more of a request that it began,
// or has read nothing of an answer.
func (c *Conn) Check(clock int64) {
	before := clock - int64(c.server.opts.StallTimeout)
	if c.In.stalled(before) {
		c.Cut("stalled in the middle of a request")
	}
	if c.Out.stalled(before) {
		c.Cut("does not take its answers")
	}
}

// Waiting says that the peer has not sent the rest of a request yet, or not read an answer.
func (c *Conn) Waiting() bool { return c.In.waiting.Load() != 0 || c.Out.waiting.Load() != 0 }
