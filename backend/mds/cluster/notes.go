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
	return backend.ClusterNotes{Awaited: c.awaited(v), Warnings: c.limitWarnings(v)}
}
