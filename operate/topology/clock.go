package topology

import (
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// ClockAhead returns by how much this machine's clock is ahead of the median of the MDS, which have just answered. It
// is 0 if none of them reports its time.
func ClockAhead(members []backend.MDSInfo) time.Duration {
	var ahead []time.Duration
	for _, m := range members {
		if !m.Now.Before(backend.EarliestTime()) {
			ahead = append(ahead, time.Since(m.Now))
		}
	}
	slices.Sort(ahead)
	if len(ahead) == 0 {
		return 0
	}
	return ahead[len(ahead)/2]
}
