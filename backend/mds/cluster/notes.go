package cluster

import (
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// Notes returns what operators should know beyond the lists of servers and copysets.
func (c *Cluster) Notes() backend.ClusterNotes {
	if c == nil {
		return backend.ClusterNotes{}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return backend.ClusterNotes{Awaited: c.awaited(c.view())}
}

// awaited says what the first copysets wait for, "" for nothing. Call it with mu held.
func (c *Cluster) awaited(v *view) string {
	auto := c.opts.Auto
	if auto.MinServers == 0 || len(v.copysets) > 0 {
		return ""
	}
	usable := v.usable()
	machines := slices.Compact(slices.Sorted(slices.Values(c.machinesOf(usable))))
	if len(machines) < auto.MinMachines {
		return fmt.Sprintf("chunkservers on %d machines (machines so far: %d)", auto.MinMachines, len(machines))
	}
	if need := max(auto.MinServers, auto.Replicas); len(usable) < need {
		return fmt.Sprintf("%d chunkservers (online with space: %d)", need, len(usable))
	}
	return ""
}
