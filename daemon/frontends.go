package daemon

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/daemon/handover"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/operate/endpoint"
)

// frontEnd is one way for clients to reach volumes.
type frontEnd struct {
	name string
	// addresses are those of the flag --NAME-listen, each with its network.
	addresses []string
	// early makes it start before the control socket and stop after it. That shortens the time for which its clients
	// are blocked while one gateway replaces another.
	early bool
	// start listens, takes over the clients of the former gateway, and puts its own stop on the server's stack.
	start func(*gatewayParts, context.Context, *server, handover.State) (started, error)
}

// started has the hooks of a running front end. Each field may be nil.
type started struct {
	troubles func() []backend.Trouble
	limits   func() []string
	// dismiss disconnects the clients or hands them to a successor. It is called for all front ends, from the last to
	// the first, before any of them stops. So devices are never blocked while the gateway waits for initiators to
	// leave.
	dismiss func(context.Context) error
}

// frontEnds lists the front ends in the order of their start.
func (c *GatewayConfig) frontEnds() []frontEnd {
	return []frontEnd{
		{"devices", nil, true, (*gatewayParts).startDevices},
		{"vhost", nil, true, (*gatewayParts).startVhost},
		{"nbd", c.NBDListen, false, (*gatewayParts).startNBD},
		portalsOf("iSCSI", c.ISCSIListen, c.PortalGroup, math.MaxUint16, (*gatewayParts).newISCSI),
		portalsOf("NVMe", c.NVMeListen, c.NVMePortalGroup, MaxNVMePortalGroup, (*gatewayParts).newNVMe),
	}
}

func (p *gatewayParts) startFrontEnds(ctx context.Context, s *server, handed handover.State, early bool) error {
	for _, f := range p.config.frontEnds() {
		if f.early != early {
			continue
		}
		running, err := f.start(p, ctx, s, handed)
		if err != nil {
			return err
		}
		p.started.Store(new(append(*p.started.Load(), running)))
		if running.limits != nil {
			p.gw.WatchLimits(running.limits)
		}
	}
	return nil
}

// dismissClients gives each call of dismiss a drain timeout of its own.
func (p *gatewayParts) dismissClients(ctx context.Context) (err error) {
	for _, f := range slices.Backward(*p.started.Load()) {
		if f.dismiss != nil {
			draining, cancel := context.WithTimeout(context.WithoutCancel(ctx), p.config.DrainTimeout)
			err = errors.Join(err, f.dismiss(draining))
			cancel()
		}
	}
	return err
}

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

func (p *gatewayParts) startNBD(_ context.Context, s *server, handed handover.State) (started, error) {
	listeners, err := listenAll(s, "nbd", p.config.NBDListen, endpoint.Listen)
	if err != nil {
		return started{}, err
	}
	p.nbdGroups = map[string]int{}
	for i, l := range listeners {
		address := l.Addr().String()
		p.nbdGroups[address] = p.config.nbdGIDs[i]
		if l.Addr().Network() == "unix" {
			p.nbdGroups[address] = endpoint.SocketGroup(address)
		}
		listeners[i] = p.nbd.Resume(l, handed.Clients)
	}
	if err := p.tls.secure(s, p.config.NBDTLS, listeners, p.store.Links, p.access.rules, p.gw.AddOpenNBD); err != nil {
		endpoint.CloseAll(listeners)
		return started{}, err
	}
	// Not announced: it is for the commands of this program.
	data, err := endpoint.ListenControl(control.DataPath(p.config.controlPath), p.config.controlGID)
	if err != nil {
		endpoint.CloseAll(listeners)
		return started{}, fmt.Errorf("socket for the data of commands: %w", err)
	}
	p.serve(s, "nbd", append(listeners, data), p.nbd.Serve, func(ctx context.Context) error {
		s.ready.set(false)
		return p.nbd.Shutdown(ctx)
	})
	return started{limits: p.nbd.LimitWarnings, dismiss: p.handOverNBD}, nil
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

// drain lets the clients of a server finish until ctx ends. A request that is then still waiting, for a throttle or for
// metadata, could keep its connection open indefinitely. So drain closes the gateway's exports, which makes it fail.
func (p *gatewayParts) drain(ctx context.Context, shutdown func(context.Context) error) error {
	var closeErr error
	closed := make(chan struct{})
	inTime := context.AfterFunc(ctx, func() {
		closeErr = errors.Join(p.gw.Close(ctx), p.devices.curve.close(ctx))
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
