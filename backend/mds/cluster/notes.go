package cluster

import (
	"github.com/opencurve/curve-nbd/backend"
)

// Notes returns what operators should know beyond the lists of servers and copysets.
func (c *Cluster) Notes() backend.ClusterNotes {
	if c == nil {
		return backend.ClusterNotes{}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	v := c.view()
	notes := backend.ClusterNotes{Awaited: c.awaited(v.in("")), Warnings: c.limitWarnings(v)}
	if len(v.pools) > 0 {
		notes.Awaited, notes.Pools = "", c.describePools(v)
	}
	return notes
}
