package monitor

import (
	"context"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/events"
	"github.com/opencurve/curve-nbd/operate/health"
)

// fillingShare is the limit of the alert rules.
const fillingShare = 0.8

// watchDamage notes checksum errors in a data directory. In a cluster the MDS does that.
func (m *Monitor) watchDamage(ctx context.Context) {
	var known int64
	var last time.Time
	for range waits.NowAndTicks(ctx, 2*time.Second) {
		if n := m.Store.Local.ChecksumErrors(); n > known {
			if time.Since(last) > time.Minute {
				m.Events.Add(events.Event{Source: events.System, Who: "gateway", Action: "damage", Detail: "stored data does not match its checksum"})
			}
			known, last = n, time.Now()
		}
	}
}

// diskProblems returns the problems of a data directory that no request reports by itself.
func (m *Monitor) diskProblems() []problem.Problem {
	if m.Store.Local == nil {
		return nil
	}
	return health.StorageFull(problem.Subject{}, DiskCapacity(m.Store.Dir))
}

// fillingWarning warns of storage that is not full enough yet to be a problem.
func fillingWarning(s Space) (found []string) {
	judge := func(title string, f Fill) {
		if share := float64(f.UsedBytes) / float64(max(f.UsableBytes, 1)); share > fillingShare && share < health.FullShare {
			found = append(found, fmt.Sprintf("%s is %.0f %% full", title, 100*share))
		}
	}
	if len(s.Pools) == 0 {
		judge("the storage", s.Fill)
	}
	for _, p := range s.Pools {
		judge("pool "+p.Name, p.Fill)
	}
	return found
}
