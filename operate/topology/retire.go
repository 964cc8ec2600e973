package topology

import (
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// RetirementWaits returns what an operator must do before a chunkserver can retire, or "".
func RetirementWaits(id backend.ServerID, servers []backend.ServerInfo, copysets []backend.CopysetInfo) string {
	if slices.ContainsFunc(servers, func(s backend.ServerInfo) bool { return s.ID == id && s.Waits }) {
		return "it fell silent together with many others: its replicas move only after `curve-nbd cluster repair --go`"
	}
	for _, c := range copysets {
		couldTake := func(s backend.ServerInfo) bool {
			return s.State == backend.ServerOnline && s.Pool.Name == c.Pool && !slices.Contains(c.Peers, s.ID)
		}
		if len(servers) > 0 && slices.Contains(c.Peers, id) && !slices.ContainsFunc(servers, couldTake) {
			if c.Pool != "" {
				return fmt.Sprintf("no chunkserver of pool %s can take its replica of %v: it goes on serving until you start another one, or the pool has no volumes, also in the recycle bin", c.Pool, c.ID)
			}
			return fmt.Sprintf("no chunkserver can take its replica of %v: it goes on serving until you start another one", c.ID)
		}
	}
	return retirementCrowds(id, servers, copysets)
}
