package stream

import (
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
)

// maxVectors is how many pieces one writev takes (IOV_MAX).
const maxVectors = 1024

// Output writes answers to a connection. Several goroutines may write, one at a time.
type Output struct {
	nc  net.Conn
	raw syscall.RawConn
	// below is the encrypted side of a TLS connection, nil for others.
	below *sealed

	mu      sync.Mutex // held during a write; guards the fields below
	iovecs  []unix.Iovec
	pending [][]byte // what is left to write
	err     error    // the first failure; nothing is written after it
	// writeReady is made once so that writing does not allocate.
	writeReady func(fd uintptr) bool
	noWait     bool // writeReady returns when the socket is full
	begun      bool // under TLS: WriteNow has left encrypted data for WriteRest

	// waiting is the server's clock when the write last made progress, 0 while
	// none is under way.
	waiting atomic.Int64
	clock   *atomic.Int64
	// unread is how much the peer had not read at the last call of stalled.
	unread int
}

func newOutput(nc net.Conn, clock *atomic.Int64) *Output {
	out := &Output{nc: nc, clock: clock}
	if sc, ok := nc.(syscall.Conn); ok {
		out.raw, _ = sc.SyscallConn()
	}
	out.writeReady = func(fd uintptr) bool {
		for len(out.pending) > 0 {
			n, err := out.writeOnce(int(fd))
			switch {
			case err == unix.EINTR:
				continue
			case err == unix.EAGAIN:
				return out.noWait
			case err != nil:
				out.err = err
				return true
			}
			out.advance(n)
			out.waiting.Store(out.clock.Load())
		}
		return true
	}
	return out
}

// Lock keeps other goroutines from writing until Unlock.
func (out *Output) Lock() { out.mu.Lock() }

// TryLock is Lock that does not wait, and says whether it has locked.
func (out *Output) TryLock() bool { return out.mu.TryLock() }

// Unlock ends Lock.
func (out *Output) Unlock() { out.mu.Unlock() }

// stalled reports whether a write is in progress of which the peer has read nothing since the clock value before. Only
// the watchdog calls it.
func (out *Output) stalled(before int64) bool {
	if out.below != nil {
		out = out.below.out
	}
	out.noteProgress()
	since := out.waiting.Load()
	return since != 0 && since < before
}

// Write sends vecs in full. It returns the connection's first write error.
func (out *Output) Write(vecs [][]byte) error {
	out.mu.Lock()
	defer out.mu.Unlock()
	return out.WriteLocked(vecs)
}

// WriteLocked is Write with Lock held, for an answer that takes several writes.
func (out *Output) WriteLocked(vecs [][]byte) error {
	if out.err != nil {
		return out.err
	}
	out.waiting.Store(out.clock.Load())
	out.pending = vecs
	return out.WriteRest()
}

// WriteNow writes as much of vecs as the socket takes without blocking. The caller holds Lock. If not all was written,
// the caller must call WriteRest before it unlocks or changes vecs.
func (out *Output) WriteNow(vecs [][]byte) (all bool, err error) {
	if out.err != nil {
		return false, out.err
	}
	out.waiting.Store(out.clock.Load())
	out.pending = vecs
	switch {
	case out.below != nil:
		if !out.writeSealedNow() {
			return false, nil
		}
	case out.raw == nil:
		return false, nil
	default:
		out.noWait = true
		err = out.raw.Write(out.writeReady)
		out.noWait = false
	}
	if err != nil && out.err == nil {
		out.err = err
	}
	if len(out.pending) == 0 || out.err != nil {
		out.pending = nil
		out.waiting.Store(0)
	}
	return out.pending == nil, out.err
}

// WriteRest writes the rest that WriteNow has left.
func (out *Output) WriteRest() error {
	defer out.waiting.Store(0)
	if out.below != nil {
		out.writeSealedRest()
	} else if out.raw == nil {
		out.writePlain()
	} else if err := out.raw.Write(out.writeReady); err != nil && out.err == nil {
		out.err = err
	}
	out.pending = nil
	return out.err
}

// writeOnce does one system call.
func (out *Output) writeOnce(fd int) (int, error) {
	if len(out.pending) == 1 {
		return writeNow(fd, out.pending[0])
	}
	out.iovecs = out.iovecs[:0]
	for _, v := range out.pending[:min(len(out.pending), maxVectors)] {
		if len(v) == 0 {
			continue
		}
		iov := unix.Iovec{Base: &v[0]}
		iov.SetLen(len(v))
		out.iovecs = append(out.iovecs, iov)
	}
	n, err := writevNow(fd, out.iovecs)
	if n == 0 && err == nil {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

// noteProgress notes that the peer has read something since the last call. A full socket becomes
// writable only when much of its buffer is free, so a slow peer may read for a long time before
// the write goes on. That is progress too.
func (out *Output) noteProgress() {
	since := out.waiting.Load()
	if since == 0 || out.raw == nil {
		return
	}
	unread := out.unread
	_ = out.raw.Control(func(fd uintptr) { unread, _ = unix.IoctlGetInt(int(fd), unix.SIOCOUTQ) })
	if unread != out.unread {
		out.waiting.CompareAndSwap(since, out.clock.Load())
	}
	out.unread = unread
}

// advance drops n written bytes from pending.
func (out *Output) advance(n int) {
	for len(out.pending) > 0 && n >= len(out.pending[0]) {
		n -= len(out.pending[0])
		out.pending = out.pending[1:]
	}
	if n > 0 {
		// Changing the caller's vecs is allowed: it does not use them again.
		out.pending[0] = out.pending[0][n:]
	}
}
