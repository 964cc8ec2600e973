package device

import (
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/gateway"
)

// Curve's tool maps the volumes of any users and clusters on one machine. So a device may name a store other than the
// gateway's. The name is in the state file, and the device's keeper opens that store as it opens the volume: a
// cluster that is away at a restart holds up only its own devices.

// gatewayOf returns the gateway that has the volumes of a Spec.Store.
func (m *Manager) gatewayOf(ctx context.Context, store string) (*gateway.Gateway, error) {
	switch {
	case store == "":
		return m.gateway, nil
	case m.stores == nil:
		return nil, fmt.Errorf("%w: this gateway maps only its own volumes", backend.ErrNotSupported)
	}
	return m.stores(ctx, store)
}

// openStore returns the gateway of the device's volume.
func (m *mapping) openStore(ctx context.Context) (g *gateway.Gateway, err error) {
	g = m.gateway.Load()
	if g == nil {
		if g, err = m.manager.gatewayOf(ctx, m.record.Store); err == nil {
			m.gateway.Store(g)
		}
	}
	return g, err
}

// clusterOf returns the id of a gateway's CurveBS cluster, or "" for another backend.
func clusterOf(g *gateway.Gateway) string {
	if about := g.CurveBS(); about != nil {
		return about.ClusterID
	}
	return ""
}

// cluster is clusterOf for the device's gateway, and works even before that is open. The caller holds Manager.mu or
// mapping.mu.
func (m *mapping) cluster() string {
	if g := m.gateway.Load(); g != nil {
		return clusterOf(g)
	}
	return attach.ParseIdentity(m.record.Identity).Cluster
}

// linkOf returns the name of a volume below /dev/curve. A volume of another cluster must not take the link of the
// gateway's own volume of the same name.
func (m *Manager) linkOf(g *gateway.Gateway, volume string) string {
	if cluster := clusterOf(g); cluster != clusterOf(m.gateway) {
		return cluster + "/" + volume
	}
	return volume
}
