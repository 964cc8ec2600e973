package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// Wire is a connection in the transmission phase that nothing reads yet, for callers that
// read and write bytes themselves. Conn makes a Conn of it.
type Wire struct {
	Export   Export
	Style    ReplyStyle
	Contexts []MetaContext
	// UnmarkedWrites leaves the flag PAYLOAD_LEN off writes with extended headers. The
	// protocol demands it, but QEMU does not send it.
	UnmarkedWrites bool

	conn net.Conn
	in   replies
}

// NetConn is the connection underneath, for writing. Read from the Wire instead, which may
// have buffered something.
func (w *Wire) NetConn() net.Conn { return w.conn }

// Read reads what the server sent, byte for byte.
func (w *Wire) Read(b []byte) (int, error) { return w.in.r.Read(b) }

// ReadHeader reads the header of a reply; its payload is the caller's to Read.
func (w *Wire) ReadHeader() (ReplyHeader, error) { return readReplyHeader(w.in.r, &w.in.header) }

// Close closes the connection without NBD_CMD_DISC.
func (w *Wire) Close() error { return w.conn.Close() }

// Conn is an export in use. All methods may be called concurrently.
type Conn struct {
	export   Export
	style    ReplyStyle
	contexts []MetaContext
	unmarked bool // Wire.UnmarkedWrites
	conn     net.Conn
	window   chan struct{} // holds a token for each request in flight

	writeMu sync.Mutex // guards all writes and the four fields below
	last    uint64     // the last cookie that was used
	header  []byte
	vec     [2][]byte
	unsent  net.Buffers // what is left of vec

	mu      sync.Mutex // guards all below
	pending map[uint64]*Request
	err     error // why requests fail from now on

	closed chan struct{} // closed when err is set
	reader sync.WaitGroup
}

// Conn returns a Conn with a window of that many requests (defaultWindow for 0). It owns the
// connection.
func (w *Wire) Conn(window int) *Conn {
	if window <= 0 {
		window = defaultWindow
	}
	c := &Conn{
		export:   w.Export,
		style:    w.Style,
		contexts: w.Contexts,
		unmarked: w.UnmarkedWrites,
		conn:     w.conn,
		window:   make(chan struct{}, window),
		pending:  make(map[uint64]*Request, window),
		closed:   make(chan struct{}),
	}
	in := w.in
	c.reader.Go(func() { c.read(&in) })
	return c
}

// Export describes what is at the other end.
func (c *Conn) Export() Export { return c.export }

// Style is the form of headers in use.
func (c *Conn) Style() ReplyStyle { return c.style }

// Contexts are the metadata contexts that block status reports.
func (c *Conn) Contexts() []MetaContext { return c.contexts }

// Start sends r, which belongs to the connection until Wait returns. ctx bounds the wait for a slot in the window. If
// the server does not read, Start blocks until Close.
func (c *Conn) Start(ctx context.Context, r *Request) error {
	if c.style != ExtendedHeaders && r.Length > math.MaxUint32 {
		return fmt.Errorf("%w: %v of %d bytes: %v replies allow at most %d, extended headers more",
			backend.ErrInvalid, r.Command, r.Length, c.style, uint32(math.MaxUint32))
	}
	select {
	case c.window <- struct{}{}:
	case <-c.closed:
		return c.reason()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	c.writeMu.Lock()
	defer c.writeMu.Unlock()
	c.last++
	h := r.prepare(c.style, c.last)
	if c.unmarked && r.Command == CmdWrite {
		h.Flags = r.Flags
	}
	if err := c.enlist(r); err != nil {
		<-c.window
		return err
	}
	c.header = AppendRequest(c.header[:0], c.style, h)
	if err := c.write(c.header, r.payload); err != nil {
		c.fail(err)
	}
	r.part()
	return nil
}

// enlist registers r for the reader. That must happen before r is sent.
func (c *Conn) enlist(r *Request) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return c.err
	}
	c.pending[r.cookie] = r
	return nil
}

// write sends header and payload in one system call.
func (c *Conn) write(header, payload []byte) error {
	if len(payload) == 0 {
		_, err := c.conn.Write(header)
		return err
	}
	c.vec = [2][]byte{header, payload}
	c.unsent = c.vec[:]
	_, err := c.unsent.WriteTo(c.conn)
	c.vec = [2][]byte{} // the payload is the caller's again
	return err
}

// read reads replies until the connection ends, and then fails the requests that are left.
func (c *Conn) read(in *replies) {
	find := func(cookie uint64) *Request {
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.pending[cookie]
	}
	for {
		r, answered, err := in.next(find)
		if err != nil {
			c.fail(err)
			break
		}
		if answered {
			c.finish(r)
		}
	}
	c.mu.Lock()
	left := slices.Collect(maps.Values(c.pending))
	reason := c.err
	c.mu.Unlock()
	for _, r := range left {
		r.Err = fmt.Errorf("%v of %d bytes at %d: no reply: %w", r.Command, r.Length, r.Offset, reason)
		c.finish(r)
	}
}

func (c *Conn) finish(r *Request) {
	c.mu.Lock()
	delete(c.pending, r.cookie)
	c.mu.Unlock()
	<-c.window
	r.part()
}

// fail ends the connection; the first reason counts.
func (c *Conn) fail(err error) {
	if errors.Is(err, io.EOF) {
		err = fmt.Errorf("server closed the connection: %w", err)
	}
	c.mu.Lock()
	first := c.err == nil
	if first {
		c.err = err
	}
	c.mu.Unlock()
	if first {
		close(c.closed)
	}
	c.conn.Close()
}

func (c *Conn) reason() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// errClosed is why requests fail after Close or Disconnect.
var errClosed = fmt.Errorf("connection %w by this side", backend.ErrClosed)

// goodbyeTimeout bounds the write of NBD_CMD_DISC in Close, which blocks only if the server does not read.
const goodbyeTimeout = 100 * time.Millisecond

// Close sends NBD_CMD_DISC if it can do so at once, and then calls Abort. Without that command, a gateway assumes that
// a writer may come back with its cache.
func (c *Conn) Close() error {
	if c.reason() == nil && c.writeMu.TryLock() {
		_ = c.conn.SetWriteDeadline(time.Now().Add(goodbyeTimeout))
		_ = c.sayGoodbyeLocked()
		c.fail(errClosed)
		c.writeMu.Unlock()
	}
	c.Abort()
	return nil
}

// Abort closes the connection, fails what is in flight and waits for the reader.
func (c *Conn) Abort() {
	c.fail(errClosed)
	c.reader.Wait()
}

func (c *Conn) sayGoodbyeLocked() error {
	c.last++
	_, err := c.conn.Write(AppendRequest(c.header[:0], c.style, Header{Command: CmdDisconnect, Cookie: c.last}))
	return err
}

// Disconnect waits until all requests in flight are answered, sends NBD_CMD_DISC, and waits until the server has closed
// the connection. So no write is lost on the way. It does not flush.
func (c *Conn) Disconnect(ctx context.Context) error {
	defer c.Abort()
	defer context.AfterFunc(ctx, func() { c.fail(context.Cause(ctx)) })() // it also ends a write that the server does not read
	for range cap(c.window) {                                             // until nothing is in flight, and nothing more can start
		select {
		case c.window <- struct{}{}:
		case <-c.closed:
			return c.reason()
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	c.writeMu.Lock()
	err := c.sayGoodbyeLocked()
	c.writeMu.Unlock()
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	closeWrite(c.conn)
	<-c.closed
	// A server that closes without reading the end of TLS causes a reset.
	if err := c.reason(); !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET) {
		return err
	}
	return nil
}

// closeWrite tells the server that nothing more will come, as nbdkit 1.42 closes only after that. It fails if the
// server has closed already.
func closeWrite(conn net.Conn) {
	if half, can := conn.(interface{ CloseWrite() error }); can {
		_ = half.CloseWrite()
	}
	if secure, is := conn.(*tls.Conn); is {
		closeWrite(secure.NetConn())
	}
}
