package curvebs

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/brpc"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const dialTimeout = 2 * time.Second

type dialFunc = func(ctx context.Context, address string) (net.Conn, error)

// link is the connection to one server. It is dialled when it is needed, and again after it has failed.
type link struct {
	address string
	dial    dialFunc
	life    *lifetime

	mu      sync.Mutex // guards all below
	conn    *brpc.Conn
	dialing *dialAttempt
}

// dialAttempt has conn or err once done is closed.
type dialAttempt struct {
	done chan struct{}
	conn *brpc.Conn
	err  error
}

// ready returns the connection if there is one, and otherwise nil.
func (l *link) ready() *brpc.Conn {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conn == nil || l.conn.Broken() {
		return nil
	}
	return l.conn
}

// get returns the connection. Its errors have brpc.ErrNotSent, or backend.ErrClosed.
func (l *link) get(ctx context.Context) (*brpc.Conn, error) {
	l.mu.Lock()
	conn, attempt := l.conn, l.dialing
	if conn != nil && !conn.Broken() {
		l.mu.Unlock()
		return conn, nil
	}
	if attempt == nil {
		attempt = &dialAttempt{done: make(chan struct{})}
		if !l.life.start(func() { l.connect(attempt) }) {
			l.mu.Unlock()
			return nil, backend.ErrClosed
		}
		l.dialing = attempt
	}
	l.mu.Unlock()
	select {
	case <-attempt.done:
		return attempt.conn, attempt.err
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: connect to %s: %w", brpc.ErrNotSent, l.address, context.Cause(ctx))
	}
}

// connect dials, and then keeps running to close the connection when it fails or the client is closed.
func (l *link) connect(attempt *dialAttempt) {
	ctx, cancel := context.WithTimeout(l.life.ctx, dialTimeout)
	raw, err := l.dial(ctx, l.address)
	cancel()
	if err == nil {
		attempt.conn = brpc.NewConn(raw)
	} else {
		attempt.err = fmt.Errorf("%w: %w", brpc.ErrNotSent, err)
	}
	l.mu.Lock()
	l.conn, l.dialing = attempt.conn, nil
	l.mu.Unlock()
	close(attempt.done)
	if err == nil {
		select {
		case <-attempt.conn.Done():
		case <-l.life.ctx.Done():
		}
		attempt.conn.Close()
	}
}

// do makes a call, and returns the connection that it was made on.
func (l *link) do(ctx context.Context, call *brpc.Call) (*brpc.Conn, error) {
	conn, err := l.get(ctx)
	if err != nil {
		return nil, err
	}
	return conn, conn.Do(ctx, call)
}

// sleep waits for d, and returns an error if ctx ends first.
func sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 || waits.Sleep(ctx, d) {
		return nil
	}
	return context.Cause(ctx)
}
