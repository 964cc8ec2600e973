// Package playgroundtest lets tests and benchmarks look at a trial cluster without starting a command.
package playgroundtest

import (
	"context"

	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/operate/playground"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/pki"
)

// Status asks the servers of a cluster for their state.
func Status(ctx context.Context, c *playground.Cluster) (topology.Status, error) {
	mds, chunkservers, err := c.Servers()
	if err != nil {
		return topology.Status{}, err
	}
	mode, dir, err := c.TLS()
	if err != nil {
		return topology.Status{}, err
	}
	links, err := pki.CommandLinks(dir, mode)
	if err != nil {
		return topology.Status{}, err
	}
	addresses := each.Map(mds, func(s topology.Server) string { return s.Address })
	meta, err := remote.DialMeta(addresses, remote.MetaOptions{Dialer: links.Dial(pki.MDS)})
	if err != nil {
		return topology.Status{}, err
	}
	defer meta.Close()
	return topology.Look(ctx, meta, links.Dial(pki.Chunkserver), mds, chunkservers), nil
}
