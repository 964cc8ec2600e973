package stream

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// bufferSize is the size of the read buffer. It has room for hundreds of headers or a dozen small writes per system
// call, and a larger buffer is no faster.
const bufferSize = 64 << 10

// headersOnly limits one read while a client sends large writes. Payload that is read along with the headers has to be
// copied out of the buffer, while the rest can be read directly into its destination.
const headersOnly = 2 << 10

// Errors of reads, besides those of the connection.
var (
	// ErrNothingYet means that More found nothing to read.
	ErrNothingYet error = nothingYet{}
	// ErrDraining means that Conn.Drain was called.
	ErrDraining = errors.New("the server ends the connection")
	// ErrInterrupted means that Interrupt was called, and the reader is between two requests.
	ErrInterrupted = errors.New("the reader is to stop")
)

// nothingYet is a temporary net.Error, so that a tls.Conn stays usable after it.
type nothingYet struct{}

func (nothingYet) Error() string   { return "nothing to read yet" }
func (nothingYet) Timeout() bool   { return true }
func (nothingYet) Temporary() bool { return true }

var buffers = sync.Pool{New: func() any { return new([bufferSize]byte) }}

// Input reads a connection into a buffer, taking all that has arrived with each system call. It belongs to one
// goroutine, the reader. Other goroutines may only call Interrupt, and use the atomic fields.
type Input struct {
	nc  net.Conn
	raw syscall.RawConn // nil without a descriptor
	// below is the encrypted side of a TLS connection, nil for others.
	below *sealed
	buf   *[bufferSize]byte
	// buf[r:w] has been read but not consumed. Invariant: 0 <= r <= w <= bufferSize, and both are 0 while buf is nil.
	r, w int

	// Bulk says that the last request was a large write, so more of them are likely.
	Bulk bool
	// depthOne says that requests come one at a time, because the client waits for each reply. singles counts the
	// consecutive batches that had only one request.
	depthOne bool
	singles  int
	poll     busyPoll

	// readReady is the callback for raw.Read, and the fields after it are its arguments and results. It is created
	// once, so that reading does not allocate.
	readReady func(fd uintptr) bool
	target    []byte // nil: the buffer
	noWait    bool
	slept     bool
	n         int
	err       error

	first                 [64]byte // for reads without a descriptor
	draining, interrupted atomic.Bool

	// waiting is the server's clock when the reader began to wait for the rest of a
	// request, 0 while it does not.
	waiting atomic.Int64
	clock   *atomic.Int64
}

func newInput(nc net.Conn, clock *atomic.Int64) *Input {
	in := &Input{nc: nc, clock: clock}
	if sc, ok := nc.(syscall.Conn); ok {
		in.raw, _ = sc.SyscallConn()
	}
	in.readReady = func(fd uintptr) bool {
		for spins := 0; ; {
			target := in.target
			if target == nil {
				target = in.space()
			}
			in.n, in.err = readNow(int(fd), target)
			switch in.err {
			case unix.EINTR:
				continue
			case unix.EAGAIN:
				if in.noWait {
					in.err = ErrNothingYet
					return true
				}
				if spins < in.spins() {
					spins++
					continue
				}
				in.slept = true
				if in.target == nil && in.r == in.w {
					in.free()
				}
				return false
			}
			return true
		}
	}
	return in
}

// stalled says that the reader has waited for the rest of a request since before that time.
func (in *Input) stalled(before int64) bool {
	since := in.waiting.Load()
	return since != 0 && since < before
}

// SetDeadline sets the deadline of all reads that follow; the zero time is none.
func (in *Input) SetDeadline(t time.Time) {
	_ = in.nc.SetReadDeadline(t)
	if in.draining.Load() { // restore the deadline of Drain, which was just overwritten
		_ = in.nc.SetReadDeadline(time.Now())
	}
}

// Interrupt stops the reader between two requests: it reads a request that has begun to its
// end, and then Fill returns ErrInterrupted.
func (in *Input) Interrupt() {
	in.interrupted.Store(true)
	_ = in.nc.SetReadDeadline(time.Now())
}

// space returns the part of the buffer that the next read fills, and gets a buffer if there is none.
func (in *Input) space() []byte {
	if in.buf == nil {
		in.buf = buffers.Get().(*[bufferSize]byte)
		in.r, in.w = 0, 0
	}
	space := in.buf[in.w:]
	if in.Bulk && len(space) > headersOnly {
		return space[:headersOnly]
	}
	return space
}

// free gives the buffer back.
func (in *Input) free() {
	if in.buf != nil {
		buffers.Put(in.buf)
		in.buf = nil
	}
	in.r, in.w = 0, 0
}

// Bytes returns what is in the buffer. It is valid until the next call that reads.
func (in *Input) Bytes() []byte {
	if in.buf == nil {
		return nil
	}
	return in.buf[in.r:in.w]
}

// Skip drops the first n of Bytes.
func (in *Input) Skip(n int) { in.r += n }

// read reads once into target, or into the buffer if that is nil.
func (in *Input) read(target []byte) (int, error) {
	for {
		midway := in.waiting.Load() != 0
		switch {
		case midway || !in.interrupted.Load():
		case in.noWait:
			return 0, ErrNothingYet
		default:
			return 0, ErrInterrupted
		}
		n, err := in.readOnce(target)
		switch {
		case err == nil || !errors.Is(err, os.ErrDeadlineExceeded):
			return n, err
		case in.draining.Load():
			return n, ErrDraining
		case !in.interrupted.Load():
			return n, err
		case midway:
			in.SetDeadline(time.Time{}) // the expired deadline only served to wake the reader
		}
	}
}

func (in *Input) readOnce(target []byte) (int, error) {
	if in.below != nil {
		return in.readSealed(target)
	}
	if in.raw == nil {
		return in.readPlain(target)
	}
	in.target = target
	if err := in.raw.Read(in.readReady); err != nil {
		return 0, err
	}
	switch {
	case in.err != nil:
		return 0, in.err
	case in.n == 0:
		return 0, io.EOF
	}
	return in.n, nil
}

// More is Fill that does not wait: ErrNothingYet if there is nothing to read.
func (in *Input) More() error {
	in.noWait = true
	err := in.Fill(false)
	in.noWait = false
	return err
}

// Fill reads once into the buffer, behind what is there. midway says that the peer has begun a
// request, so that silence now is a stall.
func (in *Input) Fill(midway bool) error {
	if in.r == in.w {
		in.r, in.w = 0, 0
	} else if in.r > 0 {
		in.w = copy(in.buf[:], in.buf[in.r:in.w])
		in.r = 0
	}
	if midway {
		in.waiting.Store(in.clock.Load())
		defer in.waiting.Store(0)
	}
	in.slept = false
	n, err := in.read(nil)
	in.w += n
	if in.depthOne && !in.noWait && !midway {
		in.poll.learn(!in.slept)
	}
	return err
}

// NoteBatch notes how many requests were served together, to find out whether polling may pay. busy says that requests
// are still in flight: a client at depth 1 sends nothing until they are answered, so the reader does not poll.
func (in *Input) NoteBatch(served int, busy bool) {
	if in.below != nil { // under TLS, the socket's Input does the waiting
		in = in.below.in
	}
	switch {
	case served == 1:
		in.singles++
	case served > 1:
		in.singles = 0
	}
	in.depthOne = in.singles >= depthOneSingles && !busy
}

// spins is how often a read that finds nothing is tried again before the reader sleeps.
func (in *Input) spins() int {
	switch {
	case !multiCore:
		return 0
	case in.target != nil || in.waiting.Load() != 0: // the rest of a request comes soon
		return payloadSpins
	case in.depthOne:
		return in.poll.nextSpins()
	default:
		return 0
	}
}

// Need reads until at least n bytes are in the buffer, which has room for 64 KiB.
func (in *Input) Need(n int) error {
	for in.w-in.r < n {
		if err := in.Fill(true); err != nil {
			return midwayEOF(err)
		}
	}
	return nil
}

// Read implements io.Reader. It empties the buffer first, and then reads directly from the connection. Silence is never
// a stall.
func (in *Input) Read(dst []byte) (int, error) {
	n := copy(dst, in.Bytes())
	in.Skip(n)
	if n > 0 || len(dst) == 0 {
		return n, nil
	}
	return in.read(dst)
}

// ReadFull fills dst, from the buffer first and then directly from the connection.
func (in *Input) ReadFull(dst []byte) error {
	n := copy(dst, in.Bytes())
	in.Skip(n)
	for n < len(dst) {
		in.waiting.Store(in.clock.Load())
		got, err := in.read(dst[n:])
		in.waiting.Store(0)
		if err != nil {
			return midwayEOF(err)
		}
		n += got
	}
	return nil
}

// ReadSmall is ReadFull for small pieces: it reads everything through the buffer, so that one
// system call may bring several.
func (in *Input) ReadSmall(dst []byte) error {
	for {
		n := copy(dst, in.Bytes())
		in.Skip(n)
		dst = dst[n:]
		if len(dst) == 0 {
			return nil
		}
		if err := in.Fill(true); err != nil {
			return midwayEOF(err)
		}
	}
}

// Discard reads n bytes and drops them.
func (in *Input) Discard(n int64) error {
	for n > 0 {
		if in.r == in.w {
			if err := in.Fill(true); err != nil {
				return midwayEOF(err)
			}
		}
		part := min(n, int64(in.w-in.r))
		in.Skip(int(part))
		n -= part
	}
	return nil
}

func midwayEOF(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}
