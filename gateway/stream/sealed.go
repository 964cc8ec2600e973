package stream

import (
	"crypto/tls"
	"errors"
	"io"
	"math"
	"net"
	"os"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/internal/socket"
)

// crypto/tls makes a record of each message, and a system call for each record. To avoid that, the socket below
// crypto/tls is read and written in batches too, at the cost of one more copy:
//
//	In ◄── tls.Conn ◄── sealed ◄── Input of the socket: one read brings many records
//	Out ──► tls.Conn ──► sealed ──► Output of the socket: one write takes many records

const (
	// recordSize is the payload of a full record.
	recordSize = 16 << 10
	// batchedRecords is how many full records go out with one write. A client that does not read its answers ties up
	// that much memory.
	batchedRecords = 4
	// recordMargin is more than what encryption adds to a record.
	recordMargin = 64
	sealedBatch  = batchedRecords * (recordSize + recordMargin)
)

var sealedBatches = sync.Pool{New: func() any { return new([sealedBatch]byte) }}

// errPlainAhead ends a connection on which more plain text arrived before the TLS handshake. An attacker on the network
// may have injected it.
var errPlainAhead = errors.New("sent more before encryption had begun")

// StartTLS does the server's part of a TLS handshake. Afterwards In and Out carry the plain text. Deadlines stay in
// effect. config should have DynamicRecordSizingDisabled.
func (c *Conn) StartTLS(config *tls.Config) (tls.ConnectionState, error) {
	if len(c.In.Bytes()) > 0 {
		return tls.ConnectionState{}, errPlainAhead
	}
	s := &sealed{Conn: c.Socket, in: c.In, out: c.Out}
	s.tls = tls.Server(s, config)
	if err := s.tls.Handshake(); err != nil {
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			c.linger()
		}
		return tls.ConnectionState{}, err
	}
	in, out := newInput(s.tls, &c.server.clock), newOutput(s.tls, &c.server.clock)
	in.below, out.below, s.above = s, s, in
	c.server.mu.Lock() // for the watchdog and Drain
	defer c.server.mu.Unlock()
	in.draining.Store(c.In.draining.Load())
	c.In, c.Out = in, out
	return s.tls.ConnectionState(), nil
}

// lingering is how long a peer gets to read why it was refused.
const lingering = time.Second

// linger waits briefly for the peer to close the connection. If the server closed it with unread input, the kernel
// would reset it, and the peer would miss the TLS alert that says what is wrong.
func (c *Conn) linger() {
	half, ok := c.Socket.(interface{ CloseWrite() error })
	if !ok || half.CloseWrite() != nil || c.Socket.SetReadDeadline(time.Now().Add(lingering)) != nil {
		return
	}
	_, _ = io.CopyN(io.Discard, c.Socket, bufferSize)
}

// sealed is the socket as crypto/tls sees it. The connection's reader calls Read. Any goroutine that sends an answer or
// an alert calls Write.
type sealed struct {
	net.Conn
	tls *tls.Conn

	in    *Input
	above *Input // nil during the handshake
	// received makes Read return only data that is buffered already, without a system call.
	received bool

	out  *Output
	mu   sync.Mutex // guards out and all below
	held bool       // Write adds to batch
	last bool       // the connection is closing, so Write must not block
	// batch[:n] is encrypted and not written yet.
	batch *[sealedBatch]byte
	n     int
	vec   [1][]byte
}

// Read implements net.Conn. After ErrNothingYet crypto/tls can go on reading.
func (s *sealed) Read(b []byte) (int, error) {
	if len(s.in.Bytes()) == 0 {
		if s.received {
			return 0, ErrNothingYet
		}
		midway := false
		if s.above != nil {
			s.in.noWait, midway = s.above.noWait, s.above.waiting.Load() != 0
		}
		if err := s.in.Fill(midway); err != nil {
			return 0, err
		}
	}
	n := copy(b, s.in.Bytes())
	s.in.Skip(n)
	return n, nil
}

// readSealed decrypts as many records as have arrived and fit the buffer.
func (in *Input) readSealed(target []byte) (n int, err error) {
	switch {
	case target != nil:
		return in.nc.Read(target)
	case in.noWait || in.waiting.Load() != 0:
		n, err = in.nc.Read(in.space())
	default: // the wait may be long, so hold no buffer during it
		in.free()
		n, err = in.nc.Read(in.first[:])
		if n > 0 {
			copy(in.space(), in.first[:n])
		}
	}
	if n == 0 {
		return 0, err
	}
	in.below.received = true
	for space := in.space(); n < len(space); {
		more, err := in.nc.Read(space[n:])
		n += more
		if err != nil {
			break // a permanent error is returned again by the next read
		}
	}
	in.below.received = false
	return n, nil
}

// Write implements net.Conn. Between hold and release it only adds to the batch, if there is room.
func (s *sealed) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.last {
		_, err := s.out.WriteNow([][]byte{b})
		return len(b), err
	}
	if !s.held || len(b) > len(s.batch)-s.n {
		if err := s.flushLocked(); err != nil {
			return 0, err
		}
	}
	if !s.held || len(b) > len(s.batch) {
		return len(b), s.out.WriteLocked([][]byte{b})
	}
	s.n += copy(s.batch[s.n:], b)
	return len(b), nil
}

func (s *sealed) flushLocked() error {
	if s.n == 0 {
		return s.out.err
	}
	s.vec[0] = s.batch[:s.n]
	s.n = 0
	return s.out.WriteLocked(s.vec[:])
}

func (s *sealed) hold() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held, s.batch = true, sealedBatches.Get().(*[sealedBatch]byte)
}

// releaseLocked ends hold, when all is written.
func (s *sealed) releaseLocked() {
	sealedBatches.Put(s.batch)
	s.held, s.batch = false, nil
}

// writeSealed encrypts and writes what is pending.
func (out *Output) writeSealed() {
	s := out.below
	s.hold()
	out.seal()
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.flushLocked(); out.err == nil {
		out.err = err
	}
	s.releaseLocked()
}

// seal encrypts what is pending.
func (out *Output) seal() {
	if out.err == nil {
		out.pending, out.err = socket.Seal(out.below.tls, out.pending, math.MaxInt)
	}
}

// writeSealedNow is WriteNow for answers that fit a batch. If the socket does not take all, mu
// stays locked until writeSealedRest.
func (out *Output) writeSealedNow() (all bool) {
	size := 0
	for _, v := range out.pending {
		size += len(v)
	}
	if size > (batchedRecords-1)*recordSize { // one record may be short
		return false
	}
	s := out.below
	s.hold()
	out.seal()
	s.mu.Lock()
	if s.n > 0 && out.err == nil {
		s.vec[0] = s.batch[:s.n]
		s.n = 0
		all, out.err = s.out.WriteNow(s.vec[:])
		if !all && out.err == nil {
			out.begun = true
			return false
		}
	}
	s.releaseLocked()
	s.mu.Unlock()
	return true
}

// writeSealedRest writes what writeSealedNow has left.
func (out *Output) writeSealedRest() {
	if !out.begun {
		out.writeSealed()
		return
	}
	out.begun = false
	out.err = out.below.out.WriteRest()
	out.below.releaseLocked()
	out.below.mu.Unlock()
}

// sendCloseNotify sends the TLS close_notify alert, if the socket has room for it. Without the alert, the peer could not
// distinguish an orderly end from a truncation.
func (s *sealed) sendCloseNotify() {
	s.mu.Lock()
	s.last = true
	s.mu.Unlock()
	_ = s.tls.CloseWrite()
}
