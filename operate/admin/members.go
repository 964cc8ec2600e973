package admin

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/roster"
	"github.com/opencurve/curve-nbd/operate/topology"
)

// MDSAddresses returns the addresses that the MDS of a cluster advertise.
func MDSAddresses(ctx context.Context, meta *remote.Meta) (addresses []string, err error) {
	all, err := meta.MDS(ctx)
	for _, m := range all {
		addresses = append(addresses, m.Address)
	}
	return addresses, err
}

// gatewayUpgrade names the running gateways whose version differs from the leading MDS's.
func gatewayUpgrade(gateways []roster.Gateway, mds []topology.MDS) (found []string) {
	hosts := map[string][]string{}
	for _, g := range gateways {
		if g.State == roster.Online && !slices.ContainsFunc(mds, func(m topology.MDS) bool { return m.Leader && m.Version == g.Version }) {
			hosts[g.Version] = append(hosts[g.Version], plain.Name(g.Host))
		}
	}
	for _, version := range slices.Sorted(maps.Keys(hosts)) {
		found = append(found, plain.Name(version)+" runs on the gateway of "+strings.Join(hosts[version], ", "))
	}
	return found
}

// loopbackWarnings finds chunkservers that took a loopback address before other machines joined.
func loopbackWarnings(all []topology.Chunkserver) (found []string) {
	isLoopback := func(address string) bool { return endpoint.MeansLoopback(endpoint.Host(address)) }
	for _, c := range all {
		remote := func(other topology.Chunkserver) bool {
			return !isLoopback(other.Address) && endpoint.Host(other.Address) != endpoint.Host(c.Address)
		}
		if (isLoopback(c.Address) || isLoopback(c.PeerAddress)) && slices.ContainsFunc(all, remote) {
			found = append(found, c.ID+" has a loopback address ("+c.Address+", "+c.PeerAddress+"), which other machines cannot reach: restart it with another --listen and --peer-listen")
		}
	}
	return found
}
