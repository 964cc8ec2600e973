package vhost

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend/socket"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/stream"
	"github.com/opencurve/curve-nbd/vhost/internal/wire"
)

// conn is one client. Its goroutine reads the messages and answers them in turn.
type conn struct {
	device
	socket   *Socket
	nc       *net.UnixConn
	pid, uid int
	opening  opening
	growth   growth
	// answering says that nobody reads the socket now, so nobody would notice the client's end.
	answering atomic.Bool
	draining  atomic.Bool
	// ended is closed when none of its requests is under way, and the volume is released.
	ended chan struct{}
}

func newConn(k *Socket, nc *net.UnixConn) *conn {
	c := &conn{socket: k, nc: nc, ended: make(chan struct{}), opening: opening{tried: make(chan struct{})}}
	c.pid, c.uid, _ = socket.Peer(nc)
	c.disk, c.log, c.turns, c.memory.Quota = k.disk, k.log.With("remote", c.Peer().Address), newTurns(), k.quota
	c.ctx, c.fail = context.WithCancelCause(context.Background())
	c.complain = func(err error) { k.complain(err, c.log) }
	return c
}

// serve runs the connection to its end. earlier are the other connections to its volume.
func (c *conn) serve(earlier []*conn) {
	defer close(c.ended)
	var helpers sync.WaitGroup
	helpers.Go(func() {
		<-c.ctx.Done()
		_ = c.change(c.nc.Close) // between two batches, as the client then reads how far the queues have come
	})
	// A connection that says nothing, such as a probe of the socket, does not open the volume.
	err := c.readMessages(sync.OnceFunc(func() { helpers.Go(func() { c.open(earlier) }) }))
	if c.draining.Load() {
		c.answering.Store(true)
		c.stopAll()
		err = context.Canceled
	}
	c.fail(err)
	c.logEnd(context.Cause(c.ctx))
	c.stopAll()
	helpers.Wait()
	c.close()
	_ = c.change(func() error {
		c.growth.channel.Swap(nil).Close()
		return nil
	})
	if c.volume != nil {
		c.volume.Release()
	}
}

func (c *conn) readMessages(heard func()) error {
	for {
		m, err := wire.Read(c.nc)
		if err != nil {
			return err
		}
		heard()
		c.answering.Store(true)
		err = c.serveMessage(&m)
		if c.answering.Store(false); err != nil {
			return err
		}
	}
}

func (c *conn) serveMessage(m *wire.Message) error {
	defer m.Close()
	reply, err := c.answer(m)
	defer reply.Close()
	if _, isVolumes := errors.AsType[volumeError](err); isVolumes {
		return err
	} else if err != nil {
		return fmt.Errorf("message %d of the client is refused: %w", m.Kind, err)
	} else if err := c.ctx.Err(); err != nil { // a queue has ended without answering its requests
		return err
	}
	if reply.Body == nil && m.Flags&wire.FlagNeedReply == 0 {
		return nil
	} else if reply.Body == nil {
		reply.Body = wire.Body(uint64(0))
	}
	reply.Kind, reply.Flags = m.Kind, wire.FlagReply
	return reply.Write(c.nc)
}

func (c *conn) logEnd(cause error) {
	switch cut, isCut := errors.AsType[stream.CutOff](cause); {
	case isCut:
		c.log.Warn("client cut off", "reason", cut)
	case errors.Is(cause, io.EOF), errors.Is(cause, syscall.ECONNRESET), errors.Is(cause, syscall.EPIPE), errors.Is(cause, context.Canceled):
		c.log.Debug("client left")
	default:
		c.complain(cause)
	}
}

// drain has the connection answer the requests that it has taken, and then end.
func (c *conn) drain() {
	c.draining.Store(true)
	_ = c.nc.SetReadDeadline(time.Unix(1, 0))
}

// look does what no event of the connection triggers. It never waits.
func (c *conn) look() {
	if c.answering.Load() {
		c.endIfHungUp()
	}
	for s := range c.eachSlot {
		s.signals.call.Load().Unblock()
		s.signals.err.Load().Unblock()
	}
	c.announceGrowth()
}

func (c *conn) endIfHungUp() {
	if raw, err := c.nc.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // it fails if the connection has ended already
			if n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}, 0); n > 0 {
				c.fail(io.EOF)
			}
		})
	}
}

// Peer implements gateway.Link.
func (c *conn) Peer() gateway.Peer {
	return gateway.Peer{Address: fmt.Sprintf("pid:%d", c.pid), PID: c.pid, UID: c.uid, Vhost: true}
}

// HungUp implements gateway.Link.
func (c *conn) HungUp() bool { return c.ctx.Err() != nil }

// Cut implements gateway.Link.
func (c *conn) Cut(reason string) { c.fail(stream.CutOff(reason)) }
