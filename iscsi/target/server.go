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
	// Targets returns all targets, in any order.
	Targets() []*registry.Target
	// DiscoveryLogin returns the credentials for discovery sessions.
	DiscoveryLogin() registry.Login
	// Refresh reads the changes that were just made at other gateways.
	Refresh(ctx context.Context) error
	// OnChange calls back after targets were changed, here or at another gateway.
	OnChange(func(names []string)) (cancel func())
}

// Records stores what must outlive the gateway. backend.Meta implements it.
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
	// KeepAlive is how long an initiator may be silent before it is pinged. It has answerTimes times as long to answer.
	KeepAlive time.Duration
	// MaxConnections bounds the sessions of each listener; more are refused. As many
	// connections again may be logging in.
	MaxConnections int
	// PortalGroup is this gateway's target portal group tag and the number of its port, from 1. It must differ between
	// gateways that serve the same targets.
	PortalGroup uint16
	// Records stores the persistent reservations and the portals of the gateways. If it is nil, reservations are kept in
	// memory.
	Records Records
	// Cluster is the id of the volumes' cluster. The identifiers of logical units are derived from it.
	Cluster string
	// Shared says that other gateways may serve the same volumes, one at a time.
	Shared bool
	// Mesh lets those gateways forward commands to each other. Users outside this module leave it nil.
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
	// refusalLog limits the warnings about connections that never log in, because anybody can open any number of them.
	refusalLog *rate.Limiter
	spill      spill
	metrics    metrics
	node       *multipath.Node

	// watchdog tracks the goroutines that follow targets and reservations. unwatch stops them and the node.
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

// Drain stops accepting, asks initiators to log out, lets the commands that were read finish, and closes the
// connections. If ctx ends first, Drain cuts the connections and does not wait for executing commands; Shutdown does.
func (s *Server) Drain(ctx context.Context) error {
	s.unwatch()
	return s.Server.Drain(ctx)
}

// Shutdown is like Drain, but also waits for the executing commands. Closing the gateway ends those that wait for the
// MDS or a throttle.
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
