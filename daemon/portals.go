package daemon

import (
	"context"
	"fmt"
	"net"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/daemon/handover"
	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	iscsi "github.com/opencurve/curve-nbd/iscsi/target"
	nvme "github.com/opencurve/curve-nbd/nvme/target"
	"github.com/opencurve/curve-nbd/operate/endpoint"
)

// MaxNVMePortalGroup is the highest GatewayConfig.NVMePortalGroup.
const MaxNVMePortalGroup = nvme.MaxPortalGroup

// targetServer serves targets over iSCSI or over NVMe.
type targetServer interface {
	registry.Sessions
	Serve(net.Listener) error
	Drain(context.Context) error
	Shutdown(context.Context) error
	LimitWarnings() []string
	Troubles() []backend.Trouble
}

// targetServers are those that have listeners.
type targetServers []targetServer

// Sessions implements registry.Sessions.
func (all targetServers) Sessions(target string) (found []registry.SessionInfo) {
	for _, s := range all {
		found = append(found, s.Sessions(target)...)
	}
	return found
}

// drain sends the initiators of both protocols away within one timeout, so that a stop ends before systemd's limit.
func (all targetServers) drain(ctx context.Context) error {
	var draining errgroup.Group
	for _, s := range all {
		draining.Go(func() error { return s.Drain(ctx) })
	}
	return draining.Wait()
}

// withTCP returns the addresses that are not empty, as tcp:HOST:PORT.
func withTCP(addresses ...string) (all []string) {
	for _, address := range addresses {
		if address != "" {
			all = append(all, "tcp:"+strings.TrimPrefix(address, "tcp:"))
		}
	}
	return all
}

// portalsOf returns the front end of iSCSI or NVMe, which does nothing without an address.
func portalsOf(protocol string, addresses []string, group, highest uint16, newServer func(p *gatewayParts, s *server, cluster string, group uint16) targetServer) frontEnd {
	f := frontEnd{name: strings.ToLower(protocol), addresses: withTCP(addresses...)}
	f.start = func(p *gatewayParts, ctx context.Context, s *server, _ handover.State) (running started, _ error) {
		if len(addresses) == 0 {
			return running, nil
		}
		// The targets must be loaded before the first initiator connects, because one that finds none would give up.
		if err := p.targets.registry.Refresh(ctx); err != nil {
			return running, err
		}
		cluster, err := p.store.Meta.ClusterID(ctx)
		if err != nil {
			return running, fmt.Errorf("id of the cluster: %w", err)
		}
		listeners, err := listenAll(s, f.name, addresses, func(address string) (net.Listener, error) {
			l, err := endpoint.ListenTCP(strings.TrimPrefix(address, "tcp:"))
			if err == nil && !endpoint.IsLoopback(l.Addr()) {
				s.log.Warn(protocol+" is open to the network without encryption: use CHAP, and a network you trust", "address", l.Addr().String())
			}
			return l, err
		})
		if err != nil {
			return running, err
		}
		p.advertise(listeners)
		p.portalListeners.Store(f.name, listeners)
		if p.config.Store.HasCluster() {
			if group, err = multipath.AssignGroup(ctx, p.store.Meta, f.name, p.config.Store.Owner, listeners, group, highest); err == nil {
				s.log.Info("serving "+protocol, "portal_group", group)
				err = p.startMesh(s, cluster, listeners[0])
			}
		}
		if err != nil {
			endpoint.CloseAll(listeners)
			return running, err
		}
		server := newServer(p, s, cluster, group)
		p.portals = append(p.portals, server)
		p.targets.registry.SetSessions(p.portals)
		p.serve(s, f.name, listeners, server.Serve, server.Shutdown)
		running.troubles = server.Troubles
		running.limits = server.LimitWarnings
		if len(p.portals) == 1 { // the first one drains all
			running.dismiss = func(ctx context.Context) error { return p.portals.drain(ctx) }
		}
		return running, nil
	}
	return f
}

func (p *gatewayParts) newISCSI(s *server, cluster string, group uint16) targetServer {
	c := p.config
	return iscsi.NewServer(p.gw, p.targets.registry, iscsi.Options{
		MaxConnections: c.MaxConnections, LoginTimeout: c.HandshakeTimeout, StallTimeout: c.StallTimeout, PortalGroup: group, Mesh: p.mesh.Load(),
		Records: p.store.Meta, Cluster: cluster, Shared: c.Store.HasCluster(), Logger: s.log, Metrics: s.metrics,
	})
}

func (p *gatewayParts) newNVMe(s *server, cluster string, group uint16) targetServer {
	c := p.config
	o := nvme.Options{
		MaxConnections: c.MaxConnections, ConnectTimeout: c.HandshakeTimeout, StallTimeout: c.StallTimeout, PortalGroup: group, Mesh: p.mesh.Load(),
		Cluster: cluster, Logger: s.log, Metrics: s.metrics,
	}
	if c.Store.HasCluster() {
		o.Shared = p.store.Meta
	}
	p.nvme.Store(nvme.NewServer(p.gw, p.targets.registry, o))
	return p.nvme.Load()
}
