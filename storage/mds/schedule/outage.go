package schedule

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// outageWindow is the window within which servers that fall silent are assumed to have a common cause.
	outageWindow = time.Minute
	// outagePart says that it is an outage, and no loss of disks, if one server in so many falls silent at once.
	// Copying all their data would take hours, and fill the others.
	outagePart = 3
)

// Waiting returns the servers that are gone, but whose replicas are not rebuilt yet, because too many fell silent at
// once.
func Waiting(v View, o Policy) []backend.ServerID {
	all := map[backend.ServerID]bool{}
	for _, pool := range v.pools(o) {
		maps.Copy(all, newPlanner(pool, o, 0).waits)
	}
	return slices.Sorted(maps.Keys(all))
}

// waiting is Waiting for the planner. Servers without replicas do not count.
func (p *planner) waiting() map[backend.ServerID]bool {
	var away []*server
	all := 0
	for _, s := range p.servers {
		if len(s.copysets) == 0 {
			continue
		}
		all++
		if (s.State == Gone || s.State == Silent) && !s.Excused && !s.SilentSince.IsZero() && s.SilentSince.After(p.Confirmed) {
			away = append(away, s)
		}
	}
	slices.SortFunc(away, func(a, b *server) int { return cmp.Compare(a.SilentSince.UnixNano(), b.SilentSince.UnixNano()) })
	waits := map[backend.ServerID]bool{}
	maps.Copy(waits, p.now.outage)
	for first, last := 0, 0; last < len(away); last++ {
		for away[last].SilentSince.Sub(away[first].SilentSince) > outageWindow {
			first++
		}
		together := away[first : last+1]
		if len(together) < 2 || outagePart*len(together) < all {
			continue
		}
		for _, s := range together {
			if s.State == Gone {
				waits[s.ID] = true
			}
		}
	}
	return waits
}
