package monitor

import (
	"context"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/backend/topology"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/events"
)

// These limits are those of the alert rules.
const (
	fillingShare = 0.8
	fullShare    = 0.95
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

func (o *Overview) noteDisks(damagedAt *time.Time) {
	if damagedAt != nil && time.Since(*damagedAt) < damageShown {
		o.Problems = append(o.Problems, topology.Problem{
			What: "a read has found damaged data", Means: "reads of the damaged blocks fail; the last was at " + timeText(*damagedAt),
			Do: "find the volume in the gateway's log, and restore it from a backup",
		})
	}
	share := float64(o.Space.UsedBytes) / float64(max(o.Space.UsableBytes, 1))
	if text := fmt.Sprintf("the storage is %.0f %% full", 100*share); share >= fullShare {
		o.Problems = append(o.Problems, topology.Problem{What: text, Means: "writes will soon fail", Do: "add space, or remove snapshots and volumes"})
	} else if share > fillingShare {
		o.Warnings = append(o.Warnings, text)
	}
}
