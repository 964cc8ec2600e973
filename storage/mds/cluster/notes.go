package cluster

import (
	"fmt"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// Notes returns what operators should know beyond the lists of servers and copysets.
func (c *Cluster) Notes() backend.ClusterNotes {
	if c == nil {
		return backend.ClusterNotes{}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	v := c.view()
	notes := backend.ClusterNotes{Awaited: c.awaited(v.in("")), Warnings: slices.Concat(c.limitWarnings(v), c.scaleWarnings(v), c.countWarnings(v))}
	if len(v.pools) > 0 {
		notes.Awaited, notes.Pools = "", c.describePools(v)
	}
	return notes
}

// scaleWarnings names the chunkservers that have not taken on the time scale of this MDS. Call it with mu held.
func (c *Cluster) scaleWarnings(v *view) []string {
	var others []string
	scale := timing.Scale(c.opts.TimeScale).Valid()
	for i := range v.servers {
		if s := c.servers[v.servers[i].ID]; s != nil && s.scale != 0 && s.scale != scale && !v.servers[i].Silent {
			others = append(others, v.servers[i].ID.Name())
		}
	}
	if len(others) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("the time scale of the cluster is %d, but not yet of %.200s: restart them one by one, with version 0.5.0 or later", scale, strings.Join(others, ", "))}
}
