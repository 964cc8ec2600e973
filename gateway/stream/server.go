package stream

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/socket"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// Options of a Server. All but Tick and OnTick must be set.
type Options struct {
	// NewClient returns the protocol's side of a connection that was accepted.
	NewClient func(*Conn) Client
	// MaxConnections bounds the admitted clients of each listener. The same number of further connections may be in
	// their handshake.
	MaxConnections int
	// StallTimeout is how long a peer may make no progress in the middle of a request or of
	// an answer.
	StallTimeout time.Duration
	// Tick is how often the clock moves and Check is called: between a millisecond and a
	// second, and an eighth of StallTimeout if it is 0.
	Tick time.Duration
	// OnTick, if not nil, is called with each tick.
	OnTick func()
	Logger *slog.Logger
}

// Client is the protocol's side of a connection. An implementation embeds the Conn, which provides all methods but
// Serve, and may override them.
type Client interface {
	// Serve speaks the protocol until the connection ends. Then the server closes it.
	Serve()
	// Drain makes Serve return soon, after it has answered the requests that were read.
	Drain()
	// Check ends the connection if its peer stalls. The clock is that of Conn.Clock.
	Check(clock int64)
}

// Server serves a protocol on any number of listeners.
type Server struct {
	opts Options
	// clock is the time since the server started, in nanoseconds and never 0. It moves with
	// each tick, and is cheap enough to read for every IO.
	clock atomic.Int64

	mu        sync.Mutex // guards all below
	listeners []*listener
	conns     map[*Conn]struct{}
	draining  bool // no more connections are accepted
	closed    bool // Attach fails

	serving  sync.WaitGroup // connections
	watchdog sync.WaitGroup
	stop     context.CancelFunc // ends the watchdog
}

// listener has limits of its own: a flood of connections on one does not affect the clients of
// the others.
type listener struct {
	net.Listener
	newcomers *handshakeSlots
	clients   atomic.Int64   // admitted
	crowded   rate.Sometimes // limits the rate of warnings
}

// NewServer returns a server without listeners. Shutdown ends it.
func NewServer(o Options) *Server {
	if o.Tick <= 0 {
		o.Tick = o.StallTimeout / 8
	}
	o.Tick = min(max(o.Tick, time.Millisecond), time.Second)
	s := &Server{opts: o, conns: make(map[*Conn]struct{})}
	s.clock.Store(1)
	ctx, stop := context.WithCancel(context.Background())
	s.stop = stop
	s.watchdog.Go(func() { s.watch(ctx) })
	return s
}

// Serve accepts connections until the listener fails, or until Drain or Shutdown, after which it returns nil. If the
// process runs out of file descriptors, Serve waits for some to be freed.
func (s *Server) Serve(nl net.Listener) error {
	l := &listener{Listener: nl, newcomers: newHandshakeSlots(s.opts.MaxConnections), crowded: rate.Sometimes{Interval: time.Second}}
	s.mu.Lock()
	if s.draining {
		s.mu.Unlock()
		return l.Close()
	}
	s.listeners = append(s.listeners, l)
	s.mu.Unlock()
	waits := func(err error) { s.opts.Logger.Warn("cannot accept a connection", "error", err) }
	if err := socket.AcceptEach(l, waits, func(nc net.Conn) { s.accept(l, nc) }); !s.isDraining() {
		return err
	}
	return nil
}

// LimitWarnings describes the listeners that are near Options.MaxConnections.
func (s *Server) LimitWarnings() (all []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.listeners {
		all = append(all, backend.LimitWarning(fmt.Sprintf("the address %q", l.Addr()), int(l.clients.Load()), s.opts.MaxConnections,
			"connections", "raise serve --max-connections, or use a further gateway")...)
	}
	return all
}

func (s *Server) isDraining() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.draining
}

// accept serves a new connection, once it has got a handshake slot.
func (s *Server) accept(l *listener, nc net.Conn) {
	c := newConn(s, nc)
	c.listener = l
	c.newcomer = l.newcomers.admit(func() {
		c.Fail(ErrCrowded)
		l.crowded.Do(func() {
			s.opts.Logger.Warn("too many connections in the handshake: the quietest are cut off", "limit", s.opts.MaxConnections, "remote", c.Remote())
		})
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.draining {
		c.newcomer.release()
		c.Fail(net.ErrClosed)
		return
	}
	s.startLocked(c, s.opts.NewClient(c))
}

// Attach serves a connection that no listener has accepted. It counts against no limit, and
// Drain does not end it. After Shutdown Attach does nothing and returns false.
func (s *Server) Attach(nc net.Conn, newClient func(*Conn) Client) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return false
	}
	socket.GrowSendBuffer(nc)
	c := newConn(s, nc)
	s.startLocked(c, newClient(c))
	return true
}

func (s *Server) startLocked(c *Conn, client Client) {
	c.client = client
	s.conns[c] = struct{}{}
	s.serving.Go(func() {
		client.Serve()
		c.end()
		s.mu.Lock()
		delete(s.conns, c)
		s.mu.Unlock()
		close(c.ended)
	})
}

// watch moves the clock and checks the connections.
func (s *Server) watch(ctx context.Context) {
	started := time.Now()
	for range waits.Ticks(ctx, s.opts.Tick) {
		clock := int64(time.Since(started)) + 1
		s.clock.Store(clock)
		s.mu.Lock()
		for c := range s.conns {
			c.client.Check(clock)
		}
		s.mu.Unlock()
		if s.opts.OnTick != nil {
			s.opts.OnTick()
		}
	}
}

// Drain stops accepting, answers the requests that were read, and closes the connections. If ctx ends first, it cuts
// them off without waiting for requests in flight; Shutdown waits for those. Connections from Attach are still served,
// and more can be attached.
func (s *Server) Drain(ctx context.Context) error {
	return s.drain(ctx, func(c *Conn) bool { return c.listener != nil })
}

// Shutdown drains all connections, attached ones too. It always waits for requests under way,
// since they use the connections' memory. Those that wait for the MDS or a throttle end when
// the gateway is closed.
func (s *Server) Shutdown(ctx context.Context) error {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	err := s.drain(ctx, func(*Conn) bool { return true })
	s.serving.Wait()
	s.stop()
	s.watchdog.Wait()
	return err
}

func (s *Server) drain(ctx context.Context, which func(*Conn) bool) error {
	s.mu.Lock()
	s.draining = true
	for _, l := range s.listeners {
		_ = l.Close()
	}
	var conns []*Conn
	for c := range s.conns {
		if which(c) {
			conns = append(conns, c)
			c.client.Drain()
		}
	}
	s.mu.Unlock()
	for _, c := range conns {
		select {
		case <-c.ended:
		case <-ctx.Done():
			for _, c := range conns {
				c.Cut("shutdown took too long")
			}
			return ctx.Err()
		}
	}
	return nil
}
