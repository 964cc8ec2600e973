package daemon

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/endpoint"
	"github.com/opencurve/curve-nbd/gateway/control"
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
