package daemon

import (
	"context"
	"path/filepath"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/vhosttable"
	"github.com/opencurve/curve-nbd/vhost"
)

// startVhost opens the vhost-user sockets. They open early and close late, because guests stand still in between.
func (p *gatewayParts) startVhost(ctx context.Context, s *server, handed []vhost.Handed) error {
	c := p.config
	dir, err := filepath.Abs(c.controlPath + ".vhost")
	if err != nil {
		return err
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
	table := vhosttable.Open(ctx, o, handed)
	p.vhost.Store(table)
	s.keepRunning("vhost sockets", table.Run)
	return nil
}
