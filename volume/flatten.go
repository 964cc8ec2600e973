package volume

import (
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// Flatten copies to a clone what it still reads from its source, and detaches it from that. The volume may be
// in use. After an error, another call copies only what is left. Other volumes need nothing.
func (v *Volume) Flatten(ctx context.Context, progress Progress) error {
	return v.detachAfter(ctx, func(c *clone) error {
		return bulk{size: c.source.Size(), list: c.listSource, work: c.fillPiece}.run(ctx, progress)
	})
}

// detachAfter detaches a clone from its source, once fill has copied all of that.
func (v *Volume) detachAfter(ctx context.Context, fill func(*clone) error) error {
	c := v.clone
	if _, snapshot := v.id.Split(); snapshot != 0 || v.follows {
		return fmt.Errorf("flatten %q: it is %w here", v.name, backend.ErrReadOnly)
	}
	if err := v.AwaitClaim(ctx); err != nil || c == nil {
		return err
	}
	if c.enter() {
		err := fill(c)
		c.exit()
		if err != nil {
			return err
		}
	}
	if err := v.Flush(ctx); err != nil {
		return err
	}
	// Once it is detached, the source may be deleted. So the reads of it must end first.
	c.leaveSource()
	return v.traits.Clones.DetachSource(ctx, v.id, v.epoch)
}

func (c *clone) listSource(ctx context.Context, off, length int64) ([]backend.Extent, error) {
	if !c.gate.enter() {
		return nil, backend.ErrClosed
	}
	defer c.gate.exit()
	return c.sourceExtents(ctx, off, length, bulkPage)
}

func (c *clone) fillPiece(ctx context.Context, off, end int64) error {
	if !c.gate.enter() {
		return backend.ErrClosed
	}
	defer c.gate.exit()
	off, end = roundDown(off), roundUp(end)
	defer c.locks.unlock(c.locks.lock(off, end))
	return c.fill(&Request{Op: backend.OpWrite, Off: off, Arrived: Now(), Wanted: ctx}, off, end)
}
