package gateway

import (
	"context"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

var errNoPools = fmt.Errorf("%w: only a curve-nbd cluster has pools, and this gateway's volumes are not on one", backend.ErrNotSupported)

// CheckPool returns an error if no volume can be created in a pool; see backend.Pools. Every backend has the default
// pool.
func (g *Gateway) CheckPool(ctx context.Context, pool string) error {
	if backend.PoolKey(pool) == "" {
		return nil
	} else if g.traits.Pools == nil {
		return errNoPools
	}
	return g.traits.Pools.CheckPool(ctx, pool)
}

// BeginMove assigns a volume to a pool that has room for its data. It returns the volume, whose MovingFrom is "" if
// there is nothing to move. The errors are those of backend.Pools.
func (g *Gateway) BeginMove(ctx context.Context, v backend.VolumeInfo, pool string) (backend.VolumeInfo, error) {
	switch {
	case g.traits.Pools == nil:
		return v, errNoPools
	case g.opts.ReadOnly:
		return v, fmt.Errorf("this gateway is %w", backend.ErrReadOnly)
	case v.State == backend.VolumeSnapshot:
		return v, fmt.Errorf("%w: a snapshot cannot move: `volume clone --full --pool POOL` makes a volume of it there", backend.ErrInvalid)
	}
	if err := g.CheckPool(ctx, pool); err != nil {
		return v, err
	}
	misplaced, err := g.traits.Pools.Misplaced(ctx, v.ID, pool)
	if err != nil || len(misplaced) == 0 && v.Pool == backend.PoolKey(pool) {
		return v, err
	}
	segments, err := g.meta.Segments(ctx, v.ID)
	if err != nil {
		return v, err
	}
	bytes, err := g.usageOf(ctx, slices.DeleteFunc(segments, func(s backend.Segment) bool {
		_, moves := slices.BinarySearch(misplaced, s.Index)
		return !moves
	}))
	if err != nil {
		return v, err
	}
	return g.traits.Pools.BeginMove(ctx, v.ID, pool, bytes)
}
