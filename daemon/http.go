package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/daemon/web"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/operate/monitor"
	"github.com/opencurve/curve-nbd/pki"
)

// Limits of the HTTP listener. It has no write deadline: a CPU profile takes as
// long as it was asked to.
const (
	httpHeaderTimeout  = 5 * time.Second
	httpIdleTimeout    = 2 * time.Minute
	httpMaxHeaderBytes = 16 << 10
	httpMaxConns       = 64
)

// readiness says whether the gateway takes new work.
type readiness struct {
	ready atomic.Bool
	// also, if set, is called at every change.
	also func(bool)
}

func (r *readiness) set(ready bool) {
	r.ready.Store(ready)
	if r.also != nil {
		r.also(ready)
	}
}

// ignoresHTTPFailure reports whether a server keeps running without HTTP after this failure to listen on HTTPListen.
func (c Config) ignoresHTTPFailure(err error) bool {
	return c.HTTPShared && errors.Is(err, backend.ErrBusy)
}

// startHTTP serves the metrics, health and profiles of an MDS or a chunkserver, if Config.HTTPListen asks for it.
func (s *server) startHTTP(dataDir string) error {
	err := s.startPage(nil, nil, nil)
	s.noteSite(site.Find(s.config.ConfigFile, dataDir))
	return err
}

// startPage serves metrics, health and profiles, and for a gateway also the web page and the list of all servers'
// metrics. admit decides which local users may see the page. Both views and admit are nil for other servers. cluster
// may be nil.
func (s *server) startPage(views *monitor.Monitor, cluster *pki.Links, admit func(net.Conn) error) error {
	if s.config.HTTPListen == "" {
		return nil
	}
	on, err := endpoint.ListenTCP(s.config.HTTPListen)
	if s.config.ignoresHTTPFailure(err) {
		s.log.Warn("this server has no metrics, because the http_listen of the configuration file is in use: give each server its own --http-listen or --config", "address", s.config.HTTPListen)
		return nil
	}
	if err != nil {
		return fmt.Errorf("--http-listen: %w", err)
	}
	s.announce("http", on.Addr().String())
	routes := httpHandler(s.metrics, &s.ready, s.healthProblems)
	if views != nil {
		web.Register(routes, views.View, s.config.TLS.Names...)
		routes.HandleFunc("GET /targets", targetsHandler(views))
		on = web.Listen(on, s.viewerCertificates(on.Addr(), cluster), admit)
	}
	s.serveHTTP("http", on, routes)
	s.startDebug(debugPath(on.Addr()))
	return nil
}

func (s *server) serveHTTP(name string, on net.Listener, handler http.Handler) {
	s.runHTTP(name, on, &http.Server{
		Handler:           handler,
		ReadHeaderTimeout: httpHeaderTimeout,
		IdleTimeout:       httpIdleTimeout,
		MaxHeaderBytes:    httpMaxHeaderBytes,
		ConnContext:       web.ConnContext,
		ConnState:         evictIdleConns(),
		ErrorLog:          slog.NewLogLogger(s.log.Handler(), slog.LevelWarn),
	})
}

func (s *server) runHTTP(name string, on net.Listener, server *http.Server) {
	s.run(name, on,
		func(on net.Listener) error {
			if err := server.Serve(on); !errors.Is(err, http.ErrServerClosed) {
				return err
			}
			return nil
		},
		func(context.Context) error {
			// Close without waiting: an interrupted request loses no data.
			return server.Close()
		})
}

// evictIdleConns returns a ConnState hook that closes the connection that has been idle longest when there are more
// than httpMaxConns. HTTP clients must not use up the server's file descriptors. Making new connections wait instead
// would let a flood fail the health checks.
func evictIdleConns() func(net.Conn, http.ConnState) {
	open, _ := lru.NewWithEvict(httpMaxConns, func(conn net.Conn, _ struct{}) { conn.Close() }) // fails for a size of 0
	return func(conn net.Conn, state http.ConnState) {
		if state == http.StateClosed {
			open.Remove(conn)
		} else {
			open.Add(conn, struct{}{})
		}
	}
}

func httpHandler(metrics prometheus.Gatherer, ready *readiness, healthProblems func() []string) *http.ServeMux {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}))
	// The status is 200 as long as the process lives, whatever is wrong: restarting an unhealthy server would add an
	// outage, and repair no disk. /readyz ignores problems too, since no other server could serve in this one's stead.
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		var wrong []string
		if healthProblems != nil {
			wrong = healthProblems()
		}
		if len(wrong) == 0 {
			fmt.Fprintln(w, "ok")
		}
		for _, what := range wrong {
			fmt.Fprintln(w, "degraded:", what)
		}
	})
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		if !ready.ready.Load() {
			http.Error(w, "starting or shutting down", http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintln(w, "ready")
	})
	return mux
}

// targetsHandler answers Prometheus's HTTP service discovery. Like /metrics, it needs no credential.
func targetsHandler(views *monitor.Monitor) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		self, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
		groups, err := views.Targets(self.String(), endpoint.IsLoopback(self))
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(groups) // the client has gone
	}
}

// debugPath is the socket for profiles of the server whose HTTP is on that address.
func debugPath(http net.Addr) string {
	return filepath.Join(endpoint.RuntimeDirs()[0], fmt.Sprintf("debug-%d.sock", http.(*net.TCPAddr).Port))
}

// removeDeadSockets removes what killed servers have left: the next ones may have other ports.
func removeDeadSockets(pattern string) {
	found, _ := filepath.Glob(pattern)
	for _, path := range found {
		if errors.Is(endpoint.Listening("unix:"+path), syscall.ECONNREFUSED) {
			_ = os.Remove(path)
		}
	}
}

// startDebug serves profiles on a socket that only the server's own user can open, because profiles reveal much and
// cost as much CPU time as the client asks for. A failure is only logged.
func (s *server) startDebug(path string) {
	removeDeadSockets(filepath.Join(filepath.Dir(path), "debug-*.sock"))
	on, err := control.ListenUnix(path, control.SocketMode)
	if err != nil {
		s.log.Warn("there is no socket for profiles", "error", err)
		return
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/cmdline", pprof.Cmdline)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	s.log.Debug("profiles", "socket", path)
	s.serveHTTP("debug", on, mux)
}
