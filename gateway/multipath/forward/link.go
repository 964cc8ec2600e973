package forward

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/internal/socket"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// ErrSilent ends a link on which nothing has arrived for its timeout.
var ErrSilent = errors.New("the other gateway is silent")

// Lender owns the memory that a queued frame's data refers to.
type Lender interface {
	// Sent is called once, when the link no longer needs the data, even if the link has failed. It must not block.
	Sent()
}

// Link is a connection between two gateways. One goroutine receives, and any may send.
type Link struct {
	conn socket.Conn
	in   *bufio.Reader
	head [MaxHead]byte
	// heard says that a read has returned since the last tick of watch.
	heard   atomic.Bool
	life    context.Context
	fail    context.CancelCauseFunc
	wake    chan struct{}
	running sync.WaitGroup

	mu     sync.Mutex // guards all below
	queued batch
	closed bool
}

// batch has the frames for one write.
type batch struct {
	fronts  []byte
	vectors [][]byte
	lenders []Lender
}

func (b *batch) release() {
	for _, l := range b.lenders {
		l.Sent()
	}
	clear(b.vectors)
	clear(b.lenders)
	*b = batch{b.fronts[:0], b.vectors[:0], b.lenders[:0]}
}

// NewLink takes ownership of a connection. The link fails when ctx ends, or when nothing has arrived for timeout. The
// caller must Close the link.
func NewLink(ctx context.Context, conn net.Conn, timeout time.Duration) *Link {
	l := &Link{conn: socket.Of(conn), wake: make(chan struct{}, 1)}
	l.in = bufio.NewReaderSize((*activityReader)(l), 64<<10)
	l.life, l.fail = context.WithCancelCause(ctx)
	l.running.Go(l.write)
	l.running.Go(func() { l.watch(timeout) })
	return l
}

// activityReader is the io.Reader below Link.in. It sets heard at each read.
type activityReader Link

func (l *activityReader) Read(b []byte) (int, error) {
	defer l.heard.Store(true)
	return l.conn.Read(b)
}

// watch fails the link when nothing has arrived for timeout. It counts ticks instead of reading the clock, so that a
// pause of this process is not mistaken for silence of the other gateway.
func (l *Link) watch(timeout time.Duration) {
	defer l.conn.Close()
	const ticks = 16
	silent := 0
	for range waits.Ticks(l.life, timeout/ticks) {
		silent++
		if l.heard.Swap(false) {
			silent = 0
		} else if silent == ticks {
			l.fail(ErrSilent)
		}
	}
}

// Context returns a context that ends with the link. Its cause says why the link has ended.
func (l *Link) Context() context.Context { return l.life }

// Send queues a frame without waiting. It copies the head, but not the data. lender may be nil.
func (l *Link) Send(f *Frame, lender Lender) {
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		if lender != nil {
			lender.Sent()
		}
		return
	}
	q := &l.queued
	start := len(q.fronts)
	q.fronts = f.appendFront(q.fronts)
	q.vectors = append(q.vectors, q.fronts[start:])
	for b := range prefix(f.Data, f.Len) {
		q.vectors = append(q.vectors, b)
	}
	if lender != nil {
		q.lenders = append(q.lenders, lender)
	}
	l.mu.Unlock()
	if start == 0 {
		waits.Wake(l.wake)
	}
}

func (l *Link) write() {
	var b batch
	for open := true; open; b.release() {
		open = waits.Nap(l.life, waits.Forever, l.wake)
		l.mu.Lock()
		b, l.queued, l.closed = l.queued, b, !open
		l.mu.Unlock()
		if open {
			if err := l.conn.WriteBuffers(b.vectors); err != nil {
				l.fail(err)
			}
		}
	}
}

// Receive returns the next frame without its data. The caller must then call ReadData or ReadAll. The head is valid
// until the next Receive.
func (l *Link) Receive() (Frame, error) { return readFront(l.in, &l.head) }

// ReadData reads the data of a frame into the given memory, and discards what does not fit.
func (l *Link) ReadData(f *Frame, into [][]byte) error {
	left := int(f.Len)
	for b := range prefix(into, f.Len) {
		if _, err := io.ReadFull(l.in, b); err != nil {
			return err
		}
		left -= len(b)
	}
	_, err := l.in.Discard(left)
	return err
}

// ReadAll reads the data of a frame into new memory.
func (l *Link) ReadAll(f *Frame) ([]byte, error) {
	b := make([]byte, f.Len)
	_, err := io.ReadFull(l.in, b)
	return b, err
}

// Close returns when the link no longer uses the data of any frame.
func (l *Link) Close(cause error) {
	l.fail(cause)
	l.running.Wait()
}
