package vhost

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/volume"
)

// Quotas on what clients share, as a number of mappings and descriptors, and as bytes of address space. Linux allows
// a process 65,530 mappings in 128 TiB, and Go ends a process whose heap cannot grow.
const (
	socketFiles, socketBytes = 4096, 8 << 40
	serverFiles, serverBytes = 48 << 10, 64 << 40
)

const (
	defaultMaxConnections = 1024
	// lookEvery is how often the server looks for volumes that have grown and clients that have gone.
	lookEvery = 500 * time.Millisecond
)

// Options of NewServer. The zero value works.
type Options struct {
	// MaxConnections bounds the clients of each socket. The default is 1,024.
	MaxConnections int
	Logger         *slog.Logger
}

// Server serves the volumes of a gateway on any number of sockets.
type Server struct {
	gateway   *gateway.Gateway
	opts      Options
	quota     *volume.Limits
	activity  activity
	handsOver atomic.Bool
	serving   sync.WaitGroup // the connections and the goroutine that looks after them
	// hypervisorOf is replaced by tests.
	hypervisorOf func(pid int) hypervisor

	mu      sync.Mutex // guards all below
	sockets map[*Socket]struct{}
	conns   map[*conn]struct{}
	handed  []Handed
	// stopLooking is nil while there is no connection.
	stopLooking context.CancelFunc
}

// NewServer returns a server without sockets.
func NewServer(g *gateway.Gateway, o Options) *Server {
	o.MaxConnections, o.Logger = cmp.Or(o.MaxConnections, defaultMaxConnections), cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	return &Server{gateway: g, opts: o, hypervisorOf: hypervisorOf, quota: volume.NewLimits(nil, serverFiles, serverBytes), sockets: map[*Socket]struct{}{}, conns: map[*conn]struct{}{}}
}

// Serve offers a disk on a unix socket, in the background, until the result is closed. The disk must pass its Check,
// and must be ReadOnly if its volume cannot be written. Any process that can connect may use it.
func (s *Server) Serve(l net.Listener, d Disk) *Socket {
	k := &Socket{
		server: s, disk: d, listener: l, log: s.opts.Logger.With("volume", d.Volume),
		quota: volume.NewLimits(s.quota, socketFiles, socketBytes), complaints: rate.NewLimiter(rate.Every(time.Minute), 10),
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sockets[k] = struct{}{}
	k.accepting.Go(k.accept)
	return k
}

func (s *Server) forget(k *Socket) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.sockets, k)
}

// run serves a connection in the background.
func (s *Server) run(c *conn) {
	earlier := s.which(func(other *conn) bool { return other.disk.Volume == c.disk.Volume })
	s.mu.Lock()
	defer s.mu.Unlock()
	s.conns[c] = struct{}{}
	if s.stopLooking == nil {
		ctx, stop := context.WithCancel(context.Background())
		s.stopLooking = stop
		s.serving.Go(func() { s.look(ctx) })
	}
	s.serving.Go(func() {
		c.serve(earlier)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.conns, c)
		if len(s.conns) == 0 {
			s.stopLooking()
			s.stopLooking = nil
		}
	})
}

func (s *Server) which(is func(*conn) bool) []*conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Collect(maps.Keys(s.conns)), func(c *conn) bool { return !is(c) })
}

// look runs conn.look for all connections from one timer, so that idle guests cost almost nothing.
func (s *Server) look(ctx context.Context) {
	for range waits.Ticks(ctx, lookEvery) {
		anyEnded := false
		for _, c := range s.which(func(*conn) bool { return true }) {
			c.periodicCheck()
			anyEnded = anyEnded || c.HungUp()
		}
		if anyEnded {
			s.gateway.LookAfterClients()
		}
	}
}

// Shutdown closes all sockets. It always waits for requests under way, which end at the latest when the gateway is closed.
func (s *Server) Shutdown(ctx context.Context) error {
	s.mu.Lock()
	sockets := slices.Collect(maps.Keys(s.sockets))
	s.mu.Unlock()
	errs := make([]error, len(sockets))
	var closing sync.WaitGroup
	for i, k := range sockets {
		closing.Go(func() { errs[i] = k.Close(ctx) })
	}
	closing.Wait()
	s.serving.Wait()
	return errors.Join(errs...)
}
