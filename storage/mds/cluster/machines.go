package cluster

import (
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/machine"
)

// machinesOf returns the name of each server's machine. Servers share a machine if they report the same machine
// identity or advertise the same host. Call it with mu held.
//
// The identities come with every heartbeat and are not stored, because older releases refuse a server record with an
// unknown field. Until a server has reported to this MDS, its addresses decide.
func (c *Cluster) machinesOf(servers []backend.ServerInfo) []string {
	servers = slices.Clone(servers)
	for i := range servers {
		if s := c.servers[servers[i].ID]; s != nil {
			servers[i].Machine = s.machine
		}
	}
	return machine.Names(servers)
}
