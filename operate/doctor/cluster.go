package doctor

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/roster"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/pki"
)

// maxNamed is how many servers a finding names.
const maxNamed = 6

// Cluster checks a cluster from this machine. version is that of this program.
func Cluster(ctx context.Context, links *pki.Links, status topology.Status, gateways []roster.Gateway, version string) (r Report) {
	var servers []Server
	isDown := map[string]bool{}
	running := map[string][]string{version: {"this command"}}
	for _, m := range status.MDS {
		servers = append(servers, Server{m.ID, pki.MDS, []string{m.Address}})
		isDown[m.ID] = m.State == "down"
		if !isDown[m.ID] {
			running[m.Version] = append(running[m.Version], m.ID)
		}
	}
	for _, c := range status.Chunkservers {
		if c.State != string(backend.ServerRetired) {
			servers = append(servers, Server{c.ID, pki.Chunkserver, []string{c.Address, c.PeerAddress}})
			isDown[c.ID] = c.Silent
			if !c.Silent {
				running[c.Version] = append(running[c.Version], c.ID)
			}
		}
	}
	for _, g := range gateways {
		if g.State == roster.Online {
			running[g.Version] = append(running[g.Version], "the gateway of "+g.Host)
		}
	}
	var own []string
	for _, s := range servers {
		if !isDown[s.ID] && !endpoint.IsElsewhere(ctx, s.Addresses[0]) { // nobody reaches a server that is down, whatever the firewall
			own = append(own, s.Addresses...)
		}
	}
	r = append(Network(ctx, links, servers, own), versions(running))
	if len(status.Problems) > 0 {
		return append(r, OfProblems("cluster", status.Problems)...)
	}
	return append(r, found("cluster", "it is healthy"))
}

// versions gets the names of the servers that run each version. Servers that do not say have the version "".
func versions(running map[string][]string) Finding {
	var parts []string
	for _, version := range slices.Sorted(maps.Keys(running)) {
		names := running[version]
		if len(running) == 1 {
			return found("versions", "everything runs %s", version)
		}
		if len(names) > maxNamed {
			names = append(names[:maxNamed], fmt.Sprintf("%d more", len(names)-maxNamed))
		}
		if version == "" {
			version = "an unknown version"
		}
		parts = append(parts, version+" on "+strings.Join(names, ", "))
	}
	return found("versions", "%s", strings.Join(parts, "; ")).but(Warning, "install the same package everywhere, and restart the servers")
}
