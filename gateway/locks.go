package gateway

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// LockSnapshots locks snapshots for d, as backend.Locks describes it. Without names, it only says whether it could.
func (g *Gateway) LockSnapshots(ctx context.Context, names []string, d time.Duration) (locked []backend.VolumeInfo, _ error) {
	if g.traits.Locks == nil {
		return nil, fmt.Errorf("%w: CurveBS cannot lock snapshots, because its own tools would ignore the lock: make a backup instead", backend.ErrNotSupported)
	}
	_, err := g.traits.Locks.LockSnapshot(ctx, 0, d)
	if err = cmp.Or(g.checkNotReadOnly(), err); err != nil {
		return nil, err
	}
	for _, name := range names {
		s, err := g.meta.Volume(ctx, name)
		if err == nil && s.State != backend.VolumeSnapshot {
			err = fmt.Errorf("%w: write VOLUME@SNAPSHOT", backend.ErrInvalid)
		}
		if err == nil {
			s, err = g.traits.Locks.LockSnapshot(ctx, s.ID, d)
		}
		if err != nil {
			return locked, fmt.Errorf("lock %.80q: %w", name, err)
		}
		locked = append(locked, s)
	}
	return locked, nil
}
