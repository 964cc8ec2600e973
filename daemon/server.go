// Package daemon runs the three servers: RunGateway, RunMDS and RunChunkserver.
//
// Each function starts the parts of its server in order, calls Config.Ready, and serves until its context ends or a
// part fails. It then drains clients, makes data durable, stops the parts in reverse order and returns. A stop that was
// asked for returns nil, even during the start. A start that fails stops what it has started.
//
// Servers have no global state, except that they raise the limit of open files, so a process may run several. Signals
// (UntilSignal) and systemd (Config.Systemd) are the caller's choice. Errors name settings by their flags.
package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/operate/host/clock"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/operate/host/systemd"
	"github.com/opencurve/curve-nbd/pki"
)

// closeTimeout bounds each step of a stop that is not a drain: requests are over
// by then, what remains is flushing.
const closeTimeout = 30 * time.Second

// DefaultDrainTimeout is how long a server that stops waits for requests, or for leadership transfers.
const DefaultDrainTimeout = 30 * time.Second

// Config has the settings that all servers share.
type Config struct {
	// Log is required.
	Log *slog.Logger
	TLS pki.Config
	// HTTPListen is HOST:PORT for metrics and health, "" for none.
	HTTPListen string
	// HTTPShared says that other servers of the machine may have the same HTTPListen, because they read one file.
	// The first server gets the port, and the others run without it.
	HTTPShared bool
	// ConfigFile is the file of settings, which shows whether the package runs the server.
	ConfigFile string
	// Version is the version of the program.
	Version string
	// Settings and RecentLog, if set, are for `curve-nbd support`.
	Settings  map[string]string
	RecentLog func() string
	// Systemd, if set, is told when the server is ready, alive and stopping.
	Systemd *systemd.Service
	// Ready, if set, is called once, when all listeners are open.
	Ready func([]Listener)
}

// Listener is an address on which a server listens. A port 0 in the settings is resolved here.
type Listener struct {
	Kind    string // control, nbd, iscsi, nvme, http, mds, chunkserver or peers
	Address string
}

// server is the life cycle that all three servers share. Their parts register with it.
type server struct {
	config  Config
	log     *slog.Logger
	metrics *prometheus.Registry
	running stopStack
	// clock has the time of day. Config.TLS goes by it too.
	clock *clock.Clock
	// failed receives the errors of parts that have ended on their own.
	failed    chan error
	ready     readiness
	listeners []Listener
	// site is nil until the start has found it out, with the address of the metrics.
	site atomic.Pointer[site.Site]
	// replaced is closed when another process takes over. It may be nil.
	replaced <-chan struct{}
	// healthProblems lists the health problems. It may be nil.
	healthProblems func() []string
	// alive is the self-check for systemd's watchdog. It may be nil.
	alive func(context.Context) error
}

// runServer calls start, serves until the server is to stop, and then stops all parts in reverse order. The context of
// start ends when start returns.
func runServer(ctx context.Context, c Config, start func(context.Context, *server) error) (err error) {
	now := clock.New(time.Now)
	c.TLS.Now = now.Lenient
	s := &server{config: c, log: c.Log, clock: now, metrics: prometheus.NewRegistry(), failed: make(chan error, len(new(GatewayConfig).frontEnds())*maxListeners+maxParts)}
	s.metrics.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	s.log.Info("starting", "version", c.Version, "pid", os.Getpid())
	raiseFileLimit(s.log)
	defer func() { err = errors.Join(err, s.running.stop(s.log)) }()

	starting, started := context.WithCancel(ctx)
	err = start(starting, s)
	started()
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		s.log.Info("stopped before it was ready", "reason", err)
		return nil
	} else if err != nil {
		return err
	}
	if c.Ready != nil {
		c.Ready(s.listeners)
	}
	s.ready.set(true)
	c.Systemd.Ready()
	return s.wait(ctx)
}

// wait returns when the server is to stop.
func (s *server) wait(ctx context.Context) (err error) {
	defer inBackground(func(ctx context.Context) { s.config.Systemd.PingWatchdog(ctx, s.alive) })()
	select {
	case <-s.replaced:
		// The service does not stop, only this process does.
		s.log.Info("stopping: another gateway takes over")
		return nil
	case err = <-s.failed:
	case <-ctx.Done():
		if stop, ok := context.Cause(ctx).(signalled); ok {
			s.log.Info("stopping", "signal", stop.signal.String())
		}
	}
	s.config.Systemd.Stopping()
	return err
}

// noteSite makes the site known to the cluster. Call it after the HTTP listener is open.
func (s *server) noteSite(at site.Site) {
	for _, l := range s.listeners {
		if l.Kind == "http" {
			at.Metrics = l.Address
		}
	}
	s.site.Store(&at)
}

// announce adds a listener to the list for Config.Ready.
func (s *server) announce(kind, address string) {
	s.listeners = append(s.listeners, Listener{kind, address})
}

// inBackground runs do in a goroutine. stop cancels its context, and waits for it.
func inBackground(do func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { do(ctx) })
	return func() {
		cancel()
		running.Wait()
	}
}

// keepRunning runs do until the server stops.
func (s *server) keepRunning(name string, do func(context.Context)) {
	stop := inBackground(do)
	s.running.pushClose(name, func() error {
		stop()
		return nil
	})
}

// maxParts is how many parts other than NBD listeners may report a failure.
const maxParts = 8

// run serves on a listener in a goroutine that the stop stack ends and waits
// for.
func (s *server) run(name string, on net.Listener, serve func(net.Listener) error, shutdown func(context.Context) error) {
	var serving sync.WaitGroup
	serving.Go(func() { s.report(name+" listener", serve(on)) })
	s.running.push(name, closeTimeout, func(ctx context.Context) error {
		err := shutdown(ctx)
		serving.Wait()
		return err
	})
}

// report passes the failure of a part on to runServer.
func (s *server) report(part string, err error) {
	if err == nil {
		return
	}
	select {
	case s.failed <- fmt.Errorf("%s: %w", part, err):
	default: // the first failures are enough
	}
}

// stopStack holds what runs, in start order.
type stopStack struct{ steps []stopStep }

type stopStep struct {
	name    string
	timeout time.Duration
	stop    func(context.Context) error
}

func (s *stopStack) push(name string, timeout time.Duration, stop func(context.Context) error) {
	s.steps = append(s.steps, stopStep{name: name, timeout: timeout, stop: stop})
}

func (s *stopStack) pushClose(name string, close func() error) {
	s.push(name, closeTimeout, func(context.Context) error { return close() })
}

// stop stops the parts in reverse order, and continues after a failure.
func (s *stopStack) stop(log *slog.Logger) error {
	var errs []error
	for i := len(s.steps) - 1; i >= 0; i-- {
		step := s.steps[i]
		ctx, cancel := context.WithTimeout(context.Background(), step.timeout)
		if err := step.stop(ctx); err != nil {
			errs = append(errs, fmt.Errorf("stop %s: %w", step.name, err))
		}
		cancel()
		log.Debug("stopped", "part", step.name)
	}
	return errors.Join(errs...)
}

// raiseFileLimit makes room for a descriptor per client and per open chunk.
func raiseFileLimit(log *slog.Logger) {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil || limit.Cur >= limit.Max {
		return
	}
	limit.Cur = limit.Max
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		log.Warn("the limit of open files stays low", "error", err)
	}
}
