package daemon

import (
	"context"
	"path/filepath"

	"github.com/opencurve/curve-nbd/daemon/handover"
	"github.com/opencurve/curve-nbd/daemon/vhosttable"
	"github.com/opencurve/curve-nbd/vhost"
)

// startVhost opens the vhost-user sockets.
func (p *gatewayParts) startVhost(ctx context.Context, s *server, handed handover.State) (started, error) {
	c := p.config
	dir, err := filepath.Abs(c.controlPath + ".vhost")
	if err != nil {
		return started{}, err
	}
	server := vhost.NewServer(p.gw, vhost.Options{MaxConnections: c.MaxConnections, Logger: s.log})
	s.running.push("vhost", c.DrainTimeout, func(ctx context.Context) error {
		if !p.successor.Asked() {
			return p.drain(ctx, server.Shutdown)
		}
		return p.drain(ctx, func(ctx context.Context) (err error) {
			p.successor.State.Guests, err = server.HandOver(ctx)
			return err
		})
	})
	o := vhosttable.Options{Gateway: p.gw, Server: server, Meta: p.store.Meta, Dir: dir, ReadOnly: c.Store.ReadOnly, Log: s.log}
	if c.Store.HasCluster() {
		o.Name = c.Store.Owner
	}
	p.vhost = vhosttable.Open(ctx, o, handed.Guests)
	s.keepRunning("vhost sockets", p.vhost.Run)
	return started{troubles: p.vhost.Troubles}, nil
}
