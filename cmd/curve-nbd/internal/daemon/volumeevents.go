package daemon

import (
	"context"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/events"
)

// takeoverEvent says that a volume has gone from one gateway to another, which have these names as owners.
func takeoverEvent(volume, from, to string) events.Event {
	return events.Event{At: time.Now(), Source: events.System, Who: "cluster", Action: "takeover", Subject: volume, Detail: fmt.Sprintf("from %s to %s", from, to)}
}

// purgeEvent says that the time of a volume in the recycle bin is over.
func purgeEvent(v backend.VolumeInfo) events.Event {
	detail := fmt.Sprintf("expired, id %d, removed at %s", uint64(v.ID), v.RecycledAt.UTC().Format(time.RFC3339))
	return events.Event{Source: events.System, Who: "recycle bin", Action: "volume purge", Subject: v.Name, Detail: detail}
}

// recordPurges adds an event for each volume that the recycle bin of a data directory purges, until ctx ends.
func (p *gatewayParts) recordPurges(ctx context.Context) {
	for ctx.Err() == nil || len(p.store.Expired) > 0 {
		select {
		case v := <-p.store.Expired:
			p.events.Add(purgeEvent(v))
		case <-ctx.Done():
		}
	}
}
