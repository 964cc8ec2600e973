package volume

import (
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume/copier"
)

// Flatten copies into a clone the data that it still reads from its source, and then detaches it from the source. The
// volume may be in use. After an error, another call copies only what is left. For a volume that is no clone, Flatten
// does nothing.
func (v *Volume) Flatten(ctx context.Context, progress Progress) error {
	return Opens(v.only).Flatten(ctx, progress)
}

// Flatten is Volume.Flatten across several opens.
func (do Opens) Flatten(ctx context.Context, progress Progress) error {
	job := copier.Job{Piece: bulkPiece, Depth: bulkDepth, Write: do.Fill}
	job.List = func(ctx context.Context, off, length int64) ([]copier.Extent, error) {
		var found []backend.Extent
		err := do.withSource(ctx, func(c *clone) (err error) {
			found, err = c.sourceExtents(ctx, off, length, bulkPage)
			return err
		})
		if found == nil { // somebody else has flattened it
			found = []backend.Extent{{Length: length, Hole: true}}
		}
		return copier.WithoutHoles(found, err)
	}
	job.Read = copier.Buffered(func(ctx context.Context, data []byte, off int64) error {
		return do.withSource(ctx, func(c *clone) error { return c.readMissing(ctx, data, off) })
	})
	err := do.withSource(ctx, func(c *clone) error {
		job.End = roundUp(c.source.Size())
		return nil
	})
	if err == nil && job.End > 0 {
		err = job.RunCounted(ctx, progress)
	}
	if err != nil {
		return err
	}
	return do(ctx, func(v *Volume) error { return v.detach(ctx) })
}

// Fill is Volume.Fill on the present open.
func (do Opens) Fill(ctx context.Context, data []byte, off int64) error {
	return do(ctx, func(v *Volume) error { return v.Fill(ctx, data, off) })
}

// Flush is Volume.Flush on the present open.
func (do Opens) Flush(ctx context.Context) error {
	return do(ctx, func(v *Volume) error { return v.Flush(ctx) })
}

// withSource runs a step that may read the source of a clone. It skips the step if the volume has no source.
func (do Opens) withSource(ctx context.Context, step func(*clone) error) error {
	return do(ctx, func(v *Volume) error {
		if err := v.checkOwned(); err != nil {
			return err
		} else if err := v.lease.enter(ctx); err != nil {
			return err
		}
		defer v.gate.exit()
		if !v.clone.enter() {
			return nil
		}
		defer v.clone.exit()
		return step(v.clone)
	})
}

func (v *Volume) checkOwned() error {
	if _, snapshot := v.id.Split(); snapshot != 0 || v.follows {
		return fmt.Errorf("flatten %q: it is %w here", v.name, backend.ErrReadOnly)
	}
	return nil
}

// detach detaches a clone that has all data of its source.
func (v *Volume) detach(ctx context.Context) error {
	c := v.clone
	if err := v.checkOwned(); err != nil {
		return err
	}
	if err := v.AwaitClaim(ctx); err != nil || c == nil {
		return err
	}
	if err := v.Flush(ctx); err != nil {
		return err
	}
	// Once it is detached, the source may be deleted. So the reads of it must end first.
	c.leaveSource()
	return v.traits.Clones.DetachSource(ctx, v.id, v.epoch)
}

// readMissing reads the blocks of the source that the clone does not have yet, and gives zeros for the others.
func (c *clone) readMissing(ctx context.Context, data []byte, off int64) error {
	all := parts{of: &Request{Op: backend.OpRead, Off: off, Arrived: Now(), Wanted: ctx}}
	runs, err := c.owned.runs(all.of, off, off+int64(len(data)))
	if err != nil {
		return err
	}
	clear(data)
	for from, to := range rangesOf(runs, off, true) {
		c.readSource(&all, data[from-off:to-off], from)
	}
	return all.wait()
}
