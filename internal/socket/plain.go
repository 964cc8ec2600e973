package socket

import (
	"io"
	"net"
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// maxVectors is IOV_MAX.
const maxVectors = 1024

// plain is a Conn without TLS. Its socket never blocks, so its system calls bypass the Go scheduler, which
// would wake its monitor thread for them.
type plain struct {
	net.Conn
	raw syscall.RawConn // nil without a descriptor
	peeked

	// The arguments and results of readFD and writeFD are fields, because a closure would be allocated.
	read      func(fd uintptr) bool
	into      []byte
	got       int
	readErr   syscall.Errno
	write     func(fd uintptr) bool
	writeOnce func(fd uintptr)
	pending   [][]byte
	writeErr  syscall.Errno
	vectors   []unix.Iovec

	// left is what WriteNow could not write.
	left []byte
}

func newPlain(c net.Conn) *plain {
	p := &plain{Conn: c}
	switch c := c.(type) {
	case *net.TCPConn:
		p.raw, _ = c.SyscallConn()
	case *net.UnixConn:
		p.raw, _ = c.SyscallConn()
	}
	p.read, p.write, p.writeOnce = p.readFD, p.writeFD, func(fd uintptr) { p.writeFD(fd) }
	return p
}

// Peek implements Conn.
func (p *plain) Peek(n int) ([]byte, error) { return p.peek(p.Conn, n) }

// Read implements net.Conn.
func (p *plain) Read(b []byte) (int, error) {
	if len(p.peeked) > 0 || len(b) == 0 {
		return p.drain(b), nil
	}
	if p.raw == nil {
		return p.Conn.Read(b)
	}
	p.into = b
	err := p.raw.Read(p.read)
	p.into = nil
	switch {
	case err != nil:
		return 0, err
	case p.readErr != 0:
		return 0, os.NewSyscallError("read", p.readErr)
	case p.got == 0:
		return 0, io.EOF
	}
	return p.got, nil
}

func (p *plain) readFD(fd uintptr) (done bool) {
	for {
		n, _, errno := unix.RawSyscall(unix.SYS_READ, fd, uintptr(unsafe.Pointer(&p.into[0])), uintptr(len(p.into)))
		p.got, p.readErr = int(n), errno
		if errno != unix.EINTR {
			noteReceived(fd)
			return errno != unix.EAGAIN
		}
	}
}

// Write implements net.Conn.
func (p *plain) Write(b []byte) (int, error) {
	if err := p.writeLeft(); err != nil {
		return 0, err
	}
	return p.Conn.Write(b)
}

func (p *plain) writeLeft() (err error) {
	if len(p.left) > 0 {
		_, err = p.Conn.Write(p.left)
		p.left = nil
	}
	return err
}

// WriteBuffers implements Conn.
func (p *plain) WriteBuffers(v [][]byte) (err error) {
	if err := p.writeLeft(); err != nil {
		return err
	}
	p.pending = v
	if p.raw == nil {
		_, err = (*net.Buffers)(&p.pending).WriteTo(p.Conn)
	} else if err = p.raw.Write(p.write); err == nil && p.writeErr != 0 {
		err = os.NewSyscallError("writev", p.writeErr)
	}
	p.pending = nil
	return err
}

// WriteNow implements Conn.
func (p *plain) WriteNow(v [][]byte) bool {
	p.pending = v
	if p.raw != nil && len(p.left) == 0 {
		_ = p.raw.Control(p.writeOnce) // WriteBuffers gets the error too
	}
	for _, b := range p.pending {
		p.left = append(p.left, b...)
	}
	p.pending = nil
	return len(p.left) == 0
}

// writeFD writes pending until the socket is full.
func (p *plain) writeFD(fd uintptr) (done bool) {
	noteSending()
	for p.pending = skip(p.pending, 0); len(p.pending) > 0; {
		p.vectors = p.vectors[:0]
		for _, b := range p.pending[:min(len(p.pending), maxVectors)] {
			vector := unix.Iovec{Base: unsafe.SliceData(b)}
			vector.SetLen(len(b))
			p.vectors = append(p.vectors, vector)
		}
		n, _, errno := unix.RawSyscall(unix.SYS_WRITEV, fd, uintptr(unsafe.Pointer(&p.vectors[0])), uintptr(len(p.vectors)))
		clear(p.vectors)
		switch errno {
		case 0:
			p.pending = skip(p.pending, int(n))
		case unix.EINTR:
		case unix.EAGAIN:
			return false
		default:
			p.writeErr = errno
			return true
		}
	}
	return true
}

// skip returns v without its first n bytes. The result does not begin with an empty buffer.
func skip(v [][]byte, n int) [][]byte {
	for len(v) > 0 && n >= len(v[0]) {
		n -= len(v[0])
		v = v[1:]
	}
	if n > 0 {
		v[0] = v[0][n:]
	}
	return v
}

// peeked has the bytes that Peek has read, and Read has not.
type peeked []byte

func (p *peeked) peek(from io.Reader, n int) (_ []byte, err error) {
	if missing := n - len(*p); missing > 0 {
		more := make([]byte, missing)
		missing, err = io.ReadFull(from, more)
		*p = append(*p, more[:missing]...)
	}
	return (*p)[:min(n, len(*p))], err
}

func (p *peeked) drain(b []byte) int {
	n := copy(b, *p)
	*p = (*p)[n:]
	return n
}
