package brpc

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
)

const (
	// writeGrace is how long a payload that is being written may still take when its call is given up.
	writeGrace = 50 * time.Millisecond
	// deadAfter is how long a connection may answer nothing before a call that is given up ends it.
	deadAfter = 5 * time.Second
	// A payload up to copyUpTo is copied behind its frame, and a larger one is written from where it is.
	copyUpTo = 16 << 10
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
	// done receives the outcome, also after the call was given up.
	done chan error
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
	wakeup  chan struct{}
	broken  chan struct{}
	running sync.WaitGroup

	mu       sync.Mutex // guards all below
	released sync.Cond  // the writer or the reader is done with a call
	err      error
	lastID   int64
	queue    []*Call
	calls    map[int64]*Call
	// silentSince is when the first call was started since the last answer, zero for none.
	silentSince time.Time
}

// NewConn starts a client on a connection, which it owns from now on.
func NewConn(conn net.Conn) *Conn {
	c := &Conn{conn: conn, wakeup: make(chan struct{}, 1), broken: make(chan struct{}), calls: make(map[int64]*Call)}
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
func (c *Conn) Broken() bool {
	select {
	case <-c.broken:
		return true
	default:
		return false
	}
}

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
	if err := c.start(call); err != nil {
		return fmt.Errorf("%w: %w", ErrNotSent, err)
	}
	select {
	case err := <-call.done:
		c.release(call, false)
		return err
	case <-ctx.Done():
	}
	if sent := c.release(call, true); !sent {
		return fmt.Errorf("%w: %w", ErrNotSent, context.Cause(ctx))
	}
	return context.Cause(ctx)
}

// Settle waits for the late answer to a call with a payload that Do has given up, and says whether it has
// come. If it has not after patience, Settle resets the connection, which drops what is not delivered yet.
func (c *Conn) Settle(call *Call, patience time.Duration) (answered bool) {
	timer := time.NewTimer(patience)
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

func (c *Conn) start(call *Call) (err error) {
	room := 160
	if len(call.Payload) <= copyUpTo {
		room += len(call.Payload)
	}
	call.frame, call.done = make([]byte, 0, room), make(chan error, 1)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return c.err
	}
	c.lastID++
	call.id = c.lastID
	if call.frame, err = AppendRequest(call.frame, call.Method, call.id, call.Request, call.Payload); err != nil {
		return err
	}
	if len(call.Payload) <= copyUpTo {
		call.frame = append(call.frame, call.Payload...)
	}
	if c.silentSince.IsZero() {
		c.silentSince = time.Now()
	}
	c.calls[call.id], c.queue = call, append(c.queue, call)
	select {
	case c.wakeup <- struct{}{}:
	default:
	}
	return nil
}

// release returns once neither the writer nor the reader uses the call's buffers. It says whether a byte of
// the call may have been sent.
func (c *Conn) release(call *Call, abandon bool) (sent bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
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
		if call.state == callQueued {
			call.done <- fmt.Errorf("%w: %w", ErrNotSent, err)
		} else {
			call.done <- err
		}
	}
	c.calls, c.queue = nil, nil
}

// write sends the queued calls in batches, until the connection fails.
func (c *Conn) write() error {
	var buffers net.Buffers
	for {
		var lender *Call
		if buffers, lender = c.nextBatch(buffers[:0]); len(buffers) == 0 {
			select {
			case <-c.wakeup:
				continue
			case <-c.broken:
				return nil
			}
		}
		unsent := buffers
		_, err := unsent.WriteTo(c.conn)
		clear(buffers)
		if lender != nil {
			c.returnPayload(lender, err)
		}
		if err != nil {
			return err
		}
	}
}

// nextBatch takes calls from the queue, up to the first one whose payload is not in its frame.
func (c *Conn) nextBatch(buffers net.Buffers) (_ net.Buffers, lender *Call) {
	c.mu.Lock()
	defer c.mu.Unlock()
	taken := 0
	for ; taken < len(c.queue) && lender == nil; taken++ {
		call := c.queue[taken]
		call.state, buffers = callSent, append(buffers, call.frame)
		if len(call.Payload) > copyUpTo {
			call.state, buffers, lender = callWriting, append(buffers, call.Payload), call
		}
	}
	c.queue = slices.Delete(c.queue, 0, taken)
	return buffers, lender
}

func (c *Conn) returnPayload(call *Call, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil {
		c.failLocked(err)
	} else if call.abandoned {
		_ = c.conn.SetWriteDeadline(time.Time{})
	}
	call.state = callSent
	c.released.Broadcast()
}

// read delivers answers until the connection fails.
func (c *Conn) read() error {
	r := bufio.NewReaderSize(c.conn, readBuffer)
	var meta Meta
	for {
		message, err := ReadFrame(r, &meta)
		if err != nil {
			return err
		}
		left := int(meta.GetPayloadSize())
		if call := c.answered(meta.GetCallId()); call != nil {
			if left, err = c.deliver(call, &meta, message, r); err != nil {
				return err
			}
		}
		if _, err := r.Discard(left); err != nil {
			return err
		}
	}
}

// answered returns the call that waits for the answer with an id, or nil.
func (c *Conn) answered(id int64) *Call {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.silentSince = time.Time{}
	call := c.calls[id]
	for call != nil && call.state == callWriting { // the answer can come before the writer has noticed that it is done
		c.released.Wait()
		call = c.calls[id]
	}
	if call == nil || call.state == callQueued {
		return nil
	}
	delete(c.calls, id)
	if call.abandoned {
		call.done <- nil
		return nil
	}
	call.state = callReading
	return call
}

// deliver completes a call. It returns how many bytes of the payload it has left in r.
func (c *Conn) deliver(call *Call, meta *Meta, message []byte, r *bufio.Reader) (left int, err error) {
	var outcome error
	if code := meta.GetResponse().GetCode(); code != 0 {
		outcome = &RemoteError{Code: code, Text: meta.GetResponse().GetText()}
	} else if bad := proto.Unmarshal(message, call.Response); bad != nil {
		outcome = fmt.Errorf("%w: the answer to %s: %v", ErrProtocol, call.Method.Name, bad)
	}
	call.Received = int(meta.GetPayloadSize())
	left = call.Received
	if outcome == nil && len(call.Into) > 0 && left >= call.Skip+len(call.Into) {
		var skipped, read int
		if skipped, err = r.Discard(call.Skip); err == nil {
			read, err = io.ReadFull(r, call.Into)
		}
		left, outcome = left-skipped-read, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if call.abandoned && c.err == nil { // release has interrupted the read
		err = c.conn.SetReadDeadline(time.Time{})
	}
	call.state = callOver
	call.done <- outcome
	c.released.Broadcast()
	return left, err
}
