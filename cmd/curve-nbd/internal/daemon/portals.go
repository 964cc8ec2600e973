package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/endpoint"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	iscsi "github.com/opencurve/curve-nbd/iscsi/target"
	nvme "github.com/opencurve/curve-nbd/nvme/target"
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

func (all targetServers) drain(ctx context.Context) (err error) {
	for _, s := range all {
		err = errors.Join(err, s.Drain(ctx))
	}
	return err
}

// startPortals starts the servers for iSCSI and NVMe, as far as they are asked for.
func (p *gatewayParts) startPortals(ctx context.Context, s *server, targets *registry.Registry) (all targetServers, _ error) {
	c := p.config
	if len(c.ISCSIListen)+len(c.NVMeListen) == 0 {
		return nil, nil
	}
	// Before the first initiator comes, the targets have to be known: one that finds none would give up.
	if err := targets.Refresh(ctx); err != nil {
		return nil, err
	}
	cluster, err := p.store.Meta.ClusterID(ctx)
	if err != nil {
		return nil, fmt.Errorf("id of the cluster: %w", err)
	}
	for _, protocol := range []struct {
		name      string
		addresses []string
		newServer func(*server, *registry.Registry, string) targetServer
	}{{"iSCSI", c.ISCSIListen, p.newISCSI}, {"NVMe", c.NVMeListen, p.newNVMe}} {
		kind := strings.ToLower(protocol.name)
		listeners, err := listenAll(s, kind, protocol.addresses, func(address string) (net.Listener, error) {
			l, err := endpoint.ListenTCP(strings.TrimPrefix(address, "tcp:"))
			if err == nil && !endpoint.IsLoopback(l.Addr()) {
				s.log.Warn(protocol.name+" is open to the network without encryption: use CHAP, and a network you trust", "address", l.Addr().String())
			}
			return l, err
		})
		if err != nil {
			return nil, err
		} else if len(listeners) > 0 {
			server := protocol.newServer(s, targets, cluster)
			all = append(all, server)
			targets.SetSessions(all)
			p.serve(s, kind, listeners, server.Serve, server.Shutdown)
		}
	}
	return all, nil
}

func (p *gatewayParts) newISCSI(s *server, targets *registry.Registry, cluster string) targetServer {
	c := p.config
	return iscsi.NewServer(p.gw, targets, iscsi.Options{
		MaxConnections: c.MaxConnections, LoginTimeout: c.HandshakeTimeout, StallTimeout: c.StallTimeout, PortalGroup: cmp.Or(c.PortalGroup, 1),
		Records: p.store.Meta, Cluster: cluster, Shared: c.Store.HasCluster(), Logger: s.log, Metrics: s.metrics,
	})
}

func (p *gatewayParts) newNVMe(s *server, targets *registry.Registry, cluster string) targetServer {
	c := p.config
	o := nvme.Options{
		MaxConnections: c.MaxConnections, ConnectTimeout: c.HandshakeTimeout, StallTimeout: c.StallTimeout, PortalGroup: c.NVMePortalGroup,
		Cluster: cluster, Logger: s.log, Metrics: s.metrics,
	}
	if c.Store.HasCluster() {
		o.Shared = p.store.Meta
	}
	server := nvme.NewServer(p.gw, targets, o)
	p.nvme.Store(server)
	return server
}
