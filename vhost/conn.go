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

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/stream"
	"github.com/opencurve/curve-nbd/internal/socket"
	"github.com/opencurve/curve-nbd/vhost/internal/guest"
	"github.com/opencurve/curve-nbd/vhost/internal/wire"
)

// conn is one client. Its goroutine reads the messages and answers them in turn.
type conn struct {
	device
	socket   *Socket
	nc       *net.UnixConn
	pid, uid int
	// tried is closed when the first attempt to open the volume has ended.
	tried  chan struct{}
	growth growth
	setup  setup
	// protocol has the protocol features that the client has accepted.
	protocol uint64
	// regions are in the same order as those of the device's memory.
	regions regionFiles
	// usesSlots says that the client sends only the changes of its memory.
	usesSlots  bool
	hypervisor func() hypervisor
	// earlierMessages are the sockets from which replay reads the setup of a connection that was handed over.
	earlierMessages []*net.UnixConn
	// history does not change once the volume is being opened.
	history history
	// silentSince is when the client connected. It is nil once the first message has arrived.
	silentSince atomic.Pointer[time.Time]

	phase sync.Mutex // guards answering and draining
	// answering is set while the goroutine handles a message instead of waiting for the next. It would then not notice
	// a hang-up, and must not be interrupted, because a half-read message cannot be handed over. draining is set by
	// drain.
	answering, draining bool
	// ended is closed when no request is in flight any more, and the volume is released.
	ended chan struct{}
}

func newConn(k *Socket, nc *net.UnixConn) *conn {
	c := &conn{socket: k, nc: nc, setup: setup{}, ended: make(chan struct{}), tried: make(chan struct{})}
	c.silentSince.Store(new(time.Now()))
	c.presence = &presence{&k.server.activity}
	c.pid, c.uid, _ = socket.Peer(nc)
	c.disk, c.log, c.turns, c.memory.Quota = k.disk, k.log.With("remote", c.Peer().Address), newTurns(), k.quota
	c.ctx, c.fail = context.WithCancelCause(context.Background())
	c.complain = func(err error) { k.complain(err, c.log) }
	c.hypervisor = sync.OnceValue(func() hypervisor { return k.server.hypervisorOf(c.pid) })
	c.begin = c.beginRun
	return c
}

// serve runs the connection to its end. earlier are the other connections to its volume.
func (c *conn) serve(earlier []*conn) {
	defer close(c.ended)
	var helpers sync.WaitGroup
	helpers.Go(func() {
		<-c.ctx.Done()
		_ = c.change(c.nc.Close) // close between two batches, because the client then reads the position of the queues
	})
	// A connection that says nothing, such as a probe of the socket, does not open the volume.
	heard := sync.OnceFunc(func() {
		c.silentSince.Store(nil)
		helpers.Go(func() { c.open(earlier) })
	})
	err := c.replay(heard)
	if err == nil {
		err = c.readMessages(heard)
	}
	if err == nil {
		c.leave()
	}
	c.fail(err)
	c.logEnd(context.Cause(c.ctx))
	c.stopAll()
	helpers.Wait()
	c.close()
	c.setup.close()
	c.regions.close()
	_ = c.change(func() error {
		c.growth.channel.Swap(nil).Close()
		return nil
	})
	if c.volume != nil {
		c.expectReturn(c.volume.Attachment())
		c.volume.Release()
	}
}

// readMessages returns nil between two messages once the connection is drained.
func (c *conn) readMessages(heard func()) error {
	raw, err := c.nc.SyscallConn()
	for err == nil {
		if !c.setAnswering(false) {
			err = raw.Read(func(fd uintptr) bool { return isReady(fd, unix.POLLIN) })
		}
		if c.setAnswering(true) {
			return nil
		}
		var m wire.Message
		if err == nil {
			m, err = wire.Read(c.nc)
		}
		if err == nil {
			heard()
			err = c.serveMessage(&m)
		}
	}
	return err
}

func (c *conn) setAnswering(answering bool) (draining bool) {
	c.phase.Lock()
	defer c.phase.Unlock()
	c.answering = answering
	return c.draining
}

// isReady reports whether a socket has one of the events, or has ended.
func isReady(fd uintptr, events int16) bool {
	for {
		if n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: events}}, 0); err != unix.EINTR {
			return n > 0
		}
	}
}

// apply executes a message, and closes its descriptors.
func (c *conn) apply(m *wire.Message) (reply wire.Message, err error) {
	defer m.Close()
	if err = c.setup.note(m); err == nil {
		reply, err = c.answer(m)
	}
	if _, isVolumes := errors.AsType[volumeError](err); err != nil && !isVolumes {
		err = fmt.Errorf("its vhost-user request of type %d is refused: %w", m.Kind, err)
	}
	return reply, err
}

func (c *conn) serveMessage(m *wire.Message) error {
	reply, err := c.apply(m)
	if err != nil {
		return err
	}
	defer reply.Close()
	if err := c.ctx.Err(); err != nil { // a queue may have ended without answering its requests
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

// isHangUp says whether the client has ended the connection. After any other end, it reconnects.
func isHangUp(cause error) bool {
	return errors.Is(cause, io.EOF) || errors.Is(cause, syscall.ECONNRESET) || errors.Is(cause, syscall.EPIPE)
}

func (c *conn) logEnd(cause error) {
	switch cut, isCut := errors.AsType[stream.CutOff](cause); {
	case isCut:
		c.log.Warn("client cut off", "reason", cut)
	case isHangUp(cause) && c.setup.has(wire.SetInflightFD) && len(c.regions) == 0 && !c.usesSlots:
		c.complain(guest.ErrUnshared) // QEMU has begun to start the disk, and has found no memory that it could send
	case isHangUp(cause), errors.Is(cause, context.Canceled):
		c.log.Debug("client left")
	default:
		c.complain(cause)
	}
}

// drain makes the connection answer the requests that it has taken, and then end.
func (c *conn) drain() {
	c.phase.Lock()
	defer c.phase.Unlock()
	c.draining = true
	if !c.answering {
		_ = c.nc.SetReadDeadline(time.Unix(1, 0))
	}
}

// periodicCheck does the periodic checks for which there is no event: a hang-up during a message, a blocked eventfd, and growth
// of the volume. It never waits.
func (c *conn) periodicCheck() {
	c.phase.Lock()
	answering := c.answering
	c.phase.Unlock()
	if answering {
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
			if isReady(fd, unix.POLLRDHUP) {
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
