package identity

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
)

// conn is an encrypted connection. Its Close says no goodbye, which could wait for a peer that hangs:
// what is said over it has an end of its own.
type conn struct {
	*tls.Conn
	below *socket
	links *Links
	peer  *x509.Certificate
	// peeked was read by Peek, and not by Read yet.
	peeked []byte
}

// Close implements net.Conn.
func (c *conn) Close() error {
	c.links.open.Delete(c)
	return c.below.Close()
}

// RemoteAddr implements net.Conn.
func (c *conn) RemoteAddr() net.Addr {
	who := nameIn(c.peer)
	return backend.Peer{Addr: c.Conn.RemoteAddr(), Role: string(who.Role), Name: who.Name}
}

// Read implements net.Conn.
func (c *conn) Read(b []byte) (int, error) {
	if len(c.peeked) > 0 {
		n := copy(b, c.peeked)
		c.peeked = c.peeked[n:]
		return n, nil
	}
	n, err := c.Conn.Read(b)
	if err != nil {
		err = explain(err) // with TLS 1.3, a client learns only now that it was refused
	}
	return n, err
}

// Peek returns the first n bytes, which Read will return again. It is for before the first Read.
func (c *conn) Peek(n int) ([]byte, error) {
	b := make([]byte, n)
	n, err := io.ReadFull(c.Conn, b)
	c.peeked = b[:n]
	return c.peeked, err
}

// Write implements net.Conn: the records go out together.
func (c *conn) Write(b []byte) (int, error) {
	if len(b) <= recordSize {
		return c.Conn.Write(b)
	}
	c.below.hold()
	n, err := c.Conn.Write(b)
	if flushErr := c.below.release(); err == nil {
		err = flushErr
	}
	return n, err
}

// WriteBuffers writes all together. TLS would make a record of each.
func (c *conn) WriteBuffers(v net.Buffers) (err error) {
	c.below.hold()
	joined := joins.Get().(*[recordSize]byte)
	defer joins.Put(joined)
	for err == nil && len(v) > 0 {
		n := 0
		for len(v) > 0 && n < recordSize {
			part := copy(joined[n:], v[0])
			n += part
			if v[0] = v[0][part:]; len(v[0]) == 0 {
				v = v[1:]
			}
		}
		_, err = c.Conn.Write(joined[:n])
	}
	return errors.Join(err, c.below.release())
}

const (
	// recordSize is the payload of a full record.
	recordSize = 16 << 10
	// socketBuffer has room for some records.
	socketBuffer = 64 << 10
	// peekBuffer only has room for the first words. What crypto/tls reads is larger, and goes past it:
	// its own buffer grows to take some records at a time.
	peekBuffer = 16
)

var joins = sync.Pool{New: func() any { return new([recordSize]byte) }}

// socket is a connection as crypto/tls sees it, which makes a system call for each record that it
// writes. It writes several together.
type socket struct {
	net.Conn
	in *bufio.Reader

	mu   sync.Mutex // guards the fields below
	held bool
	out  []byte
}

func newSocket(raw net.Conn) *socket {
	return &socket{Conn: raw, in: bufio.NewReaderSize(raw, peekBuffer)}
}

func (s *socket) Read(b []byte) (int, error) { return s.in.Read(b) }

// Peek and WriteBuffers are those of conn, for a peer that does not encrypt.
func (s *socket) Peek(n int) ([]byte, error) { return s.in.Peek(n) }

func (s *socket) WriteBuffers(v net.Buffers) error {
	_, err := v.WriteTo(s.Conn)
	return err
}

// Write implements net.Conn. Between hold and release it only keeps what is written, up to a size.
func (s *socket) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.held {
		return s.Conn.Write(b)
	}
	if s.out = append(s.out, b...); len(s.out) < socketBuffer {
		return len(b), nil
	}
	return len(b), s.flushLocked()
}

func (s *socket) flushLocked() error {
	if len(s.out) == 0 {
		return nil
	}
	_, err := s.Conn.Write(s.out)
	s.out = s.out[:0]
	return err
}

func (s *socket) hold() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held = true
}

func (s *socket) release() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held = false
	return s.flushLocked()
}
