package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/daemon/web"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/events"
	"github.com/opencurve/curve-nbd/pki"
)

// startAPI serves the calls of the control socket over HTTPS, if GatewayConfig.APIListen asks for it. That is not the
// listener of the metrics, because those show the names of all volumes to anybody.
func (p *gatewayParts) startAPI(s *server, local *control.Server) error {
	if p.config.APIListen == "" {
		return nil
	}
	on, err := endpoint.ListenTCP(p.config.APIListen)
	if err != nil {
		return fmt.Errorf("--api-listen: %w", err)
	}
	certificates, err := p.config.apiCertificates([]net.Addr{on.Addr()}, p.store.Links)
	if err != nil {
		return errors.Join(err, on.Close())
	}
	s.keepRunning("certificates of the API", certificates.Follow)
	calls := &control.Remote{Server: local, Gateway: p.gw, Tasks: p.tasks.runner, ReadOnly: p.config.Store.ReadOnly, Refused: func(ctx context.Context, err error) {
		by := backend.RemoteCallerOf(ctx)
		p.events.AddRefusal("call of "+by.Role+" "+by.Name, events.ByGatewayCaller(ctx, events.Event{}), err.Error())
	}}
	api := web.API{Calls: calls, Certificates: certificates, Version: p.config.Version}
	s.announce("api", "https://"+on.Addr().String())
	s.runHTTP("api", api.Listen(on), &http.Server{
		Handler: api.Handler(), ReadTimeout: web.RequestTimeout, IdleTimeout: httpIdleTimeout, MaxHeaderBytes: httpMaxHeaderBytes,
		ErrorLog: slog.NewLogLogger(s.log.Handler(), slog.LevelDebug), // Anybody can fail a handshake.
	})
	return nil
}

// checkAPICertificates returns the error that startAPI would have for the directory of certificates.
func (c *GatewayConfig) checkAPICertificates() error {
	if c.APIListen == "" {
		return nil
	}
	_, err := c.apiCertificates(nil, nil)
	return err
}

func (c *GatewayConfig) apiCertificates(on []net.Addr, cluster *pki.Links) (*pki.Source, error) {
	source, err := c.TLS.ForListeners(on, cluster, c.Log)
	if err != nil {
		return nil, fmt.Errorf("certificates for --api-listen: %w (--tls-dir)", err)
	}
	return source, nil
}
