package mds

import (
	"context"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// PurgeExpired is what a Purger does first with a volume, if volumes are kept for so long.
func PurgeExpired(ctx context.Context, m *MDS, id backend.VolumeID, keep time.Duration) error {
	return m.markPurging(ctx, id, expiredBy(m.uptime.now()-keep))
}

// Looker returns the function with which a Purger looks for volumes that are due.
func (m *MDS) Looker(keep time.Duration) func(context.Context) ([]backend.VolumeID, error) {
	p := &Purger{mds: m}
	return func(ctx context.Context) ([]backend.VolumeID, error) { return p.due(ctx, m.uptime.now()-keep) }
}
