package brpc

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/internal/socket"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// writeGrace is how long the writer may keep writing the payload of a call that was abandoned.
	writeGrace = 50 * time.Millisecond
	// deadAfter is how long a connection may be silent. After that, abandoning a call resets the connection.
	deadAfter = 5 * time.Second
	// CopyUpTo is the largest payload that is copied into its frame. A larger one is written from the caller's buffer.
	CopyUpTo = 16 << 10
	// readBuffer is so small that most of a large payload goes straight to its destination.
	readBuffer = 32 << 10
)

// ErrNotSent is in the error of a call of which no byte has left this process.
var ErrNotSent = errors.New("not sent")

var errReset = errors.New("the connection was reset here, as it gave no answer")

// Call is one call. It can be used once.
type Call struct {
	Method            Method
	Request, Response proto.Message
	// Payload is that of the request.
	Payload []byte
	// Into receives the answer's payload from the offset Skip on. Received is the size of the whole payload.
	Into           []byte
	Skip, Received int

	id    int64
	frame []byte
	// done receives the outcome of Do, and the late outcome of any abandoned call.
	done chan error
	// then receives the outcome of Start.
	then func(error)
	// Guarded by Conn.mu:
	state     callState
	abandoned bool
}

type callState uint8

const (
	callQueued  callState = iota
	callWriting           // the writer uses Payload
	callSent
	callReading // the reader uses Response and Into
	callOver
)

// Conn is a client's connection, with any number of calls in flight. It is not dialled again once it has
// failed.
type Conn struct {
	conn    net.Conn
	socket  socket.Conn // reads and writes conn
	wakeup  chan struct{}
	broken  chan struct{}
	running sync.WaitGroup

	mu       sync.Mutex // guards all below
	released sync.Cond  // the writer or the reader is done with a call
	err      error
	lastID   int64
	queue    []*Call
	sending  bool // a goroutine writes to conn
	calls    map[int64]*Call
	// silentSince is when the first call was started since the last answer, zero for none.
	silentSince time.Time
	heard       bool // there has been an answer
}

// NewConn starts a client on a connection, which it owns from now on.
func NewConn(conn net.Conn) *Conn {
	c := &Conn{conn: conn, socket: socket.Of(conn), wakeup: make(chan struct{}, 1), broken: make(chan struct{}), calls: make(map[int64]*Call)}
	c.released.L = &c.mu
	c.running.Go(func() { c.fail(c.write()) })
	c.running.Go(func() { c.fail(c.read()) })
	return c
}

// LocalAddr is the address of this side.
func (c *Conn) LocalAddr() net.Addr { return c.conn.LocalAddr() }

// Done is closed when the connection has failed.
func (c *Conn) Done() <-chan struct{} { return c.broken }

// Broken says whether the connection has failed.
func (c *Conn) Broken() bool { return waits.IsClosed(c.broken) }

// SilentFor returns for how long calls have been waiting while none was answered.
func (c *Conn) SilentFor() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.silentForLocked()
}

func (c *Conn) silentForLocked() time.Duration {
	if c.silentSince.IsZero() {
		return 0
	}
	return time.Since(c.silentSince)
}

// Close resets the connection, fails its calls, and waits for its goroutines.
func (c *Conn) Close() {
	c.fail(net.ErrClosed)
	c.running.Wait()
}

// Do makes a call and waits for its answer, or until ctx ends. It does not use the call's buffers after it
// has returned. Unless the error is a *RemoteError or has ErrNotSent, the server may serve the call, now or
// later.
func (c *Conn) Do(ctx context.Context, call *Call) error {
	call.done = make(chan error, 1)
	if err := c.start(call); err != nil {
		return fmt.Errorf("%w: %w", ErrNotSent, err)
	}
	select {
	case err := <-call.done:
		c.release(call, false)
		return err
	case <-ctx.Done():
	}
	return abandonedError(c.release(call, true), context.Cause(ctx))
}

// Start is Do for a call with a payload of at most CopyUpTo, but does not wait, which saves two switches of goroutines.
// It calls then once with the outcome, on any goroutine. then must not block.
func (c *Conn) Start(call *Call, then func(error)) {
	call.then = then
	if err := c.start(call); err != nil {
		then(fmt.Errorf("%w: %w", ErrNotSent, err))
	}
}

// Cancel abandons a call of Start, which then fails unless it is already complete. Cancel may be called before Start.
func (c *Conn) Cancel(call *Call) {
	c.mu.Lock()
	var then func(error)
	if c.calls[call.id] == call && !call.abandoned {
		then, call.then, call.done = call.then, nil, make(chan error, 1) // a late answer is for Settle
	}
	sent := c.releaseLocked(call, true)
	c.mu.Unlock()
	if then != nil {
		then(abandonedError(sent, context.Canceled))
	}
}

// abandonedError returns the error of an abandoned call.
func abandonedError(sent bool, cause error) error {
	if !sent {
		return fmt.Errorf("%w: %w", ErrNotSent, cause)
	}
	return cause
}

// Settle waits for the late answer to an abandoned call with a payload, and reports whether it came. If none comes
// within timeout, Settle resets the connection, so that the kernel does not deliver the request later.
func (c *Conn) Settle(call *Call, timeout time.Duration) (answered bool) {
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case err := <-call.done:
		return err == nil
	case <-c.broken:
	case <-timer.C:
		c.fail(errReset)
	}
	return false
}

func (c *Conn) start(call *Call) error {
	alone, err := c.enqueue(call)
	if alone {
		c.sent(nil, c.socket.WriteBuffers([][]byte{call.frame}))
	}
	return err
}

// enqueue encodes a call and queues it for the writer. A small call that is the only one in flight is not queued:
// enqueue returns alone, and the caller sends it. The socket has room for it then, and this saves waking the writer.
func (c *Conn) enqueue(call *Call) (alone bool, err error) {
	small, room := len(call.Payload) <= CopyUpTo, 160
	if small {
		room += len(call.Payload)
	}
	call.frame = make([]byte, 0, room)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return false, c.err
	}
	if call.abandoned {
		return false, context.Canceled
	}
	c.lastID++
	call.id = c.lastID
	if call.frame, err = AppendRequest(call.frame, call.Method, call.id, call.Request, call.Payload); err != nil {
		return false, err
	}
	if small {
		call.frame = append(call.frame, call.Payload...)
	}
	alone = small && len(c.calls) == 0 && !c.sending && c.silentSince.IsZero() && c.heard
	if c.silentSince.IsZero() {
		c.silentSince = time.Now()
	}
	c.calls[call.id] = call
	if alone {
		call.state, c.sending = callSent, true
	} else {
		c.queue = append(c.queue, call)
		c.wake()
	}
	return alone, nil
}

func (c *Conn) wake() {
	waits.Wake(c.wakeup)
}

// release returns once neither the writer nor the reader uses the call's buffers. It says whether a byte of
// the call may have been sent.
func (c *Conn) release(call *Call, abandon bool) (sent bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.releaseLocked(call, abandon)
}

func (c *Conn) releaseLocked(call *Call, abandon bool) (sent bool) {
	call.abandoned = abandon
	sent = call.state != callQueued
	if !sent {
		c.queue = slices.DeleteFunc(c.queue, func(other *Call) bool { return other == call })
	}
	if call.state == callWriting {
		_ = c.conn.SetWriteDeadline(time.Now().Add(writeGrace))
	}
	if call.state == callReading {
		_ = c.conn.SetReadDeadline(time.Now())
	}
	for call.state == callWriting || call.state == callReading {
		c.released.Wait()
	}
	if abandon && (!sent || len(call.Payload) == 0) { // nobody will call Settle
		delete(c.calls, call.id)
	}
	if abandon && c.silentForLocked() > deadAfter {
		c.failLocked(errReset)
	}
	return sent
}

func (c *Conn) fail(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.failLocked(err)
}

func (c *Conn) failLocked(err error) {
	if c.err != nil {
		return
	}
	c.err = err
	if tcp, ok := c.conn.(interface{ SetLinger(int) error }); ok {
		_ = tcp.SetLinger(0) // the kernel must not deliver a request later
	}
	_ = c.conn.Close()
	close(c.broken)
	for _, call := range c.calls {
		outcome := err
		if call.state == callQueued {
			outcome = fmt.Errorf("%w: %w", ErrNotSent, err)
		}
		if call.then != nil {
			c.running.Go(func() { call.then(outcome) }) // not under the lock
		} else {
			call.done <- outcome
		}
	}
	c.calls, c.queue = nil, nil
}
