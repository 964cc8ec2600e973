package monitor

import (
	"context"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/backend/problem"
	"github.com/opencurve/curve-nbd/internal/observe/events"
	"github.com/opencurve/curve-nbd/internal/observe/health"
)

// These limits are those of the alert rules.
const (
	fillingShare = 0.8
	damageShown  = time.Hour
)

// watchDamage notes checksum errors in a data directory. In a cluster the MDS does that.
func (m *Monitor) watchDamage(ctx context.Context) {
	var known int64
	for range await.NowAndTicks(ctx, 2*time.Second) {
		if n := m.Store.Local.ChecksumErrors(); n > known {
			now := time.Now()
			if last := m.damagedAt.Swap(&now); last == nil || now.Sub(*last) > time.Minute {
				m.Events.Add(events.Event{Source: events.System, Who: "gateway", Action: "damage", Detail: "stored data does not match its checksum"})
			}
			known = n
		}
	}
}

// diskProblems returns the problems of a data directory that no request reports by itself.
func (m *Monitor) diskProblems() (found []problem.Problem) {
	if m.Store.Local == nil {
		return nil
	}
	if at := m.damagedAt.Load(); at != nil && time.Since(*at) < damageShown {
		found = append(found, problem.New(problem.DamageFound, problem.Subject{}, "a read has found damaged data").
			Explained("reads of the damaged blocks fail; the last was at "+timeText(*at), "find the volume in the gateway's log, and restore it from a backup"))
	}
	return append(found, health.StorageFull(problem.Subject{}, DiskCapacity(m.Store.Dir))...)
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
