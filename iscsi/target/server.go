package target

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/gateway/stream"
	"github.com/opencurve/curve-nbd/iscsi/registry"
)

// Directory says which targets there are; *registry.Registry is one.
type Directory interface {
	// Target looks a target up by name.
	Target(name string) (*registry.Target, bool)
	// Targets are all, in any order.
	Targets() []*registry.Target
	// DiscoveryLogin is what those prove who ask for the list of targets.
	DiscoveryLogin() registry.Login
	// Refresh looks for what was changed at another gateway just now.
	Refresh(ctx context.Context) error
	// OnChange calls back after targets were changed, here or at another gateway.
	OnChange(func(names []string)) (cancel func())
}

// Records keep what outlives the gateway; backend.Meta has them.
type Records interface {
	Record(ctx context.Context, key string) (backend.Record, error)
	Records(ctx context.Context, prefix string) ([]backend.Record, error)
	RecordChanges(ctx context.Context, prefix string, mark uint64) ([]backend.Record, uint64, error)
	PutRecord(ctx context.Context, key string, data []byte, version uint64) (uint64, error)
	DeleteRecord(ctx context.Context, key string, version uint64) error
}

// Options of NewServer. The zero value works.
type Options struct {
	// LoginTimeout is how long an initiator may take to log in.
	LoginTimeout time.Duration
	// StallTimeout is how long an initiator may go without progress in the middle
	// of a PDU or of taking its answers.
	StallTimeout time.Duration
	// KeepAlive is how long an initiator may be silent before it is asked whether
	// it is there. It may take answerTimes as long to answer.
	KeepAlive time.Duration
	// MaxConnections bounds the sessions of each listener; more are refused. As many
	// connections again may be logging in.
	MaxConnections int
	// PortalGroup is this gateway's target portal group tag, and the number of its
	// port: of the gateways that serve the same targets each has its own. From 1.
	PortalGroup uint16
	// Records keep the persistent reservations, which are in memory if it is nil, and
	// what gateways tell each other.
	Records Records
	// Cluster is the id of the cluster that the volumes are of: the names of logical
	// units are made of it.
	Cluster string
	// Shared says that other gateways may serve the same volumes, one at a time.
	Shared bool
	// Mesh lets those gateways forward commands to each other. It is for this module, and nil elsewhere.
	Mesh    *multipath.Mesh
	Logger  *slog.Logger
	Metrics prometheus.Registerer
}

// Defaults of Options.
const (
	defaultLoginTimeout   = 15 * time.Second
	defaultStallTimeout   = 60 * time.Second
	defaultKeepAlive      = 15 * time.Second
	defaultMaxConnections = 1024
)

// window is how many commands of a session may be under way.
const window = 128

// Server serves the targets of a directory on any number of listeners.
type Server struct {
	*stream.Server
	gateway   *gateway.Gateway
	directory Directory
	opts      Options
	log       *slog.Logger
	units     *units
	sessions  sessions
	// refusalLog bounds what is logged of connections that come to no session: anybody may
	// make as many as he likes.
	refusalLog *rate.Limiter
	spill      spill
	metrics    metrics
	node       *multipath.Node

	// watchdog has what watches targets, reservations and other gateways; unwatch ends it.
	watchdog sync.WaitGroup
	unwatch  func()
}

// NewServer returns a server without listeners. Shutdown ends it.
func NewServer(g *gateway.Gateway, d Directory, o Options) *Server {
	o.setDefaults()
	s := &Server{
		gateway:    g,
		directory:  d,
		opts:       o,
		log:        o.Logger,
		refusalLog: rate.NewLimiter(10, 100),
	}
	var shared multipath.Records
	if o.Shared {
		shared = o.Records
	}
	s.units = newUnits(s)
	s.node = multipath.NewNode(multipath.NodeOptions{
		Gateway: g, Shared: o.Shared, Mesh: o.Mesh, Protocol: "iscsi", Portals: multipath.NewPortals("iscsi", o.PortalGroup, shared, o.Logger), Open: s.units.open, Log: o.Logger,
	})
	s.metrics = newMetrics(s, o.Metrics)
	s.Server = stream.NewServer(stream.Options{
		NewClient:      func(c *stream.Conn) stream.Client { return newConn(s, c) },
		MaxConnections: o.MaxConnections,
		StallTimeout:   o.StallTimeout,
		Tick:           min(o.StallTimeout, o.KeepAlive) / 8,
		Logger:         o.Logger,
	})
	ctx, cancel := context.WithCancel(context.Background())
	s.node.Start()
	s.watchdog.Go(func() { s.watchReservations(ctx) })
	s.watchdog.Go(func() { s.sweepReservations(ctx) })
	forget := d.OnChange(func(names []string) { s.watchdog.Go(func() { s.targetsChanged(names) }) })
	s.unwatch = sync.OnceFunc(func() { forget(); cancel(); s.node.Stop() })
	return s
}

func (o *Options) setDefaults() {
	set := func(d *time.Duration, value time.Duration) {
		if *d <= 0 {
			*d = value
		}
	}
	set(&o.LoginTimeout, defaultLoginTimeout)
	set(&o.StallTimeout, defaultStallTimeout)
	set(&o.KeepAlive, defaultKeepAlive)
	if o.MaxConnections <= 0 {
		o.MaxConnections = defaultMaxConnections
	}
	o.PortalGroup = cmp.Or(o.PortalGroup, 1)
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
}

// Serve accepts connections until Drain or Shutdown, then returns nil, or until the
// listener fails.
func (s *Server) Serve(l net.Listener) error {
	s.node.Portals.AddListener(l)
	return s.Server.Serve(l)
}

// Drain stops accepting, asks initiators to log out, lets the commands that were read
// finish, and closes the connections. When ctx ends first, they are cut; it does not
// wait then for commands in execution: Shutdown does.
func (s *Server) Drain(ctx context.Context) error {
	s.unwatch()
	return s.Server.Drain(ctx)
}

// Shutdown is Drain, and waits for the commands in execution: closing the gateway ends
// those that wait for the MDS or a throttle.
func (s *Server) Shutdown(ctx context.Context) error {
	s.unwatch()
	err := s.Server.Shutdown(ctx)
	s.watchdog.Wait()
	s.node.Close()
	s.units.Drain((*unit).Quit) // a SANITIZE may still keep one open
	s.units.closing.Wait()
	s.units.absent.Close()
	return err
}

// Troubles reports a portal group that another gateway has too, and paths that stay in standby. It does no IO.
func (s *Server) Troubles() []backend.Trouble { return s.node.Troubles() }
