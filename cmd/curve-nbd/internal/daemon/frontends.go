package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/endpoint"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/iscsi/target"
	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/nbd/access"
)

// listenAll opens and announces the listeners of a front end: all of them, or none.
func listenAll(s *server, kind string, addresses []string, listen func(string) (net.Listener, error)) (all []net.Listener, err error) {
	for _, address := range addresses {
		l, err := listen(address)
		if err != nil {
			endpoint.CloseAll(all)
			return nil, fmt.Errorf("--%s-listen: %w", kind, err)
		}
		all = append(all, l)
		s.announce(kind, l.Addr().Network()+":"+l.Addr().String())
	}
	return all, nil
}

func (p *gatewayParts) startNBD(s *server, rules *access.Rules, handed []nbd.Handed) error {
	listeners, err := listenAll(s, "nbd", p.config.NBDListen, endpoint.Listen)
	if err != nil {
		return err
	}
	for i, l := range listeners {
		listeners[i] = p.nbd.Resume(l, handed)
	}
	if err := p.tls.secure(s, p.config.NBDTLS, listeners, p.store.Links, rules, p.gw.AddOpenNBD); err != nil {
		endpoint.CloseAll(listeners)
		return err
	}
	// Not announced: it is for the commands of this program.
	data, err := endpoint.ListenControl(control.DataPath(p.config.controlPath), p.config.controlGID)
	if err != nil {
		endpoint.CloseAll(listeners)
		return fmt.Errorf("socket for the data of commands: %w", err)
	}
	p.serve(s, "nbd", append(listeners, data), p.nbd.Serve, func(ctx context.Context) error {
		s.ready.set(false)
		return p.nbd.Shutdown(ctx)
	})
	return nil
}

// startISCSI opens the portals. It returns nil if none are asked for.
func (p *gatewayParts) startISCSI(ctx context.Context, s *server, targets *registry.Registry) (*target.Server, error) {
	c := p.config
	if len(c.ISCSIListen) == 0 {
		return nil, nil
	}
	// Before the first initiator comes, the targets have to be known: one that finds
	// none would give up.
	if err := targets.Refresh(ctx); err != nil {
		return nil, fmt.Errorf("iSCSI targets: %w", err)
	}
	cluster, err := p.store.Meta.ClusterID(ctx)
	if err != nil {
		return nil, fmt.Errorf("id of the cluster: %w", err)
	}
	listeners, err := listenAll(s, "iscsi", c.ISCSIListen, func(address string) (net.Listener, error) {
		l, err := endpoint.ListenTCP(strings.TrimPrefix(address, "tcp:"))
		if err == nil && !endpoint.IsLoopback(l.Addr()) {
			s.log.Warn("iSCSI is open to the network without encryption: use CHAP, and a network you trust", "address", l.Addr().String())
		}
		return l, err
	})
	if err != nil {
		return nil, err
	}
	iscsi := target.NewServer(p.gw, targets, target.Options{
		MaxConnections: c.MaxConnections, LoginTimeout: c.HandshakeTimeout, StallTimeout: c.StallTimeout, PortalGroup: cmp.Or(c.PortalGroup, 1),
		Records: p.store.Meta, Cluster: cluster, Shared: c.Store.HasCluster(), Logger: s.log, Metrics: s.metrics,
	})
	targets.SetSessions(iscsi)
	p.serve(s, "iscsi", listeners, iscsi.Serve, iscsi.Shutdown)
	return iscsi, nil
}

// serve runs a front end on its listeners, and has it drained at the stop.
func (p *gatewayParts) serve(s *server, name string, listeners []net.Listener, serve func(net.Listener) error, shutdown func(context.Context) error) {
	var serving sync.WaitGroup
	for _, l := range listeners {
		serving.Go(func() { s.report(name+" listener", serve(l)) })
	}
	s.running.push(name, p.config.DrainTimeout, func(ctx context.Context) error {
		defer serving.Wait()
		return p.drain(ctx, shutdown)
	})
}

// drain lets the clients of a server finish until ctx ends. What then still waits, for
// a throttle or for metadata, would hold its connection for as long as it waits:
// closing the gateway's exports makes it fail.
func (p *gatewayParts) drain(ctx context.Context, shutdown func(context.Context) error) error {
	var closeErr error
	closed := make(chan struct{})
	inTime := context.AfterFunc(ctx, func() {
		closeErr = p.gw.Close(ctx)
		close(closed)
	})
	err := shutdown(ctx)
	if inTime() {
		return err
	}
	<-closed
	if err == nil { // the clients finished just as time ran out
		return closeErr
	}
	return errors.Join(closeErr, fmt.Errorf("requests were still in flight after %s, their clients were cut off", p.config.DrainTimeout))
}
