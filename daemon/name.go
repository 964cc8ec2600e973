package daemon

import (
	"context"
	"os"
	"path/filepath"

	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/daemon/gatewayname"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/roster"
	"github.com/opencurve/curve-nbd/operate/store"
	"github.com/opencurve/curve-nbd/pki"
)

// named returns the store's settings with the gateway's name filled in, or with a callback that chooses the name once
// the cluster answers. A data directory has no other gateways, and needs no name. succeeds is passed to
// gatewayname.Options.
func (p *gatewayParts) named(ctx context.Context, s *server, succeeds bool) (store.Config, error) {
	c := p.config
	config := c.Store
	if config.Owner != "" || !config.HasCluster() && config.CurveBS == nil {
		return config, nil
	}
	choose := func(ctx context.Context, cluster *gatewayname.Cluster) (string, error) {
		path, err := filepath.Abs(c.controlPath)
		if err == nil {
			p.name, err = gatewayname.Choose(ctx, gatewayname.Options{Host: pki.HostName(), Control: path, Dir: c.TLS.Dir, Succeeds: succeeds, Cluster: cluster, Log: s.log})
		}
		if err != nil {
			return "", err
		}
		s.running.pushClose("name", p.name.Close)
		c.Store.Owner = p.name.Owner
		return p.name.Owner, nil
	}
	var err error
	if config.CurveBS != nil {
		config.Owner, err = choose(ctx, nil)
		return config, err
	}
	config.ChooseOwner = func(ctx context.Context, meta *remote.Meta, links *pki.Links) (string, error) {
		list := func(ctx context.Context) ([]roster.Gateway, error) { return roster.List(ctx, links, meta.Addresses()) }
		return choose(ctx, &gatewayname.Cluster{Records: meta, Gateways: list, Address: endpoint.SourceFor(config.MDS)})
	}
	return config, nil
}

// host names this machine, for work that no other can do. It is "" for a data directory, which takes its tasks
// along to another machine.
func (p *gatewayParts) host() (host string) {
	switch c := p.config.Store; {
	case c.CurveBS != nil && c.HasCluster():
		return p.group() + " on " + pki.HostName()
	case c.CurveBS != nil:
		return p.group()
	case p.name != nil:
		return p.name.Machine
	case c.HasCluster():
		host, _ = os.Hostname()
	}
	return host
}

// group names the set of gateways that can take over each other's work. On CurveBS these are the gateways of one user.
// Elsewhere it is "", which means all.
func (p *gatewayParts) group() string {
	if c := p.config.Store.CurveBS; c != nil {
		return "CurveBS user " + c.User
	}
	return ""
}
