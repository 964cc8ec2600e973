package gateway

import (
	"context"
	"fmt"
	"math"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume"
)

// Baseline looks a snapshot up for Handle.Changes.
func (g *Gateway) Baseline(ctx context.Context, snapshot string) (*volume.Baseline, error) {
	if _, err := g.snapshots(); err != nil {
		return nil, err
	}
	if _, _, is := backend.SplitSnapshot(snapshot); !is {
		return nil, fmt.Errorf("%w: write VOLUME@SNAPSHOT", backend.ErrInvalid)
	}
	return volume.NewBaseline(ctx, g.meta, snapshot)
}

// EarlierSnapshots returns the names of the snapshots that an export can be compared with, oldest first.
func (g *Gateway) EarlierSnapshots(ctx context.Context, export string) (names []string, err error) {
	meta := g.traits.Snapshots
	if meta == nil {
		return nil, nil
	}
	of, _, _ := backend.SplitSnapshot(export)
	all, err := meta.ListSnapshots(ctx, of)
	for _, s := range all {
		if s.Name == export {
			break
		}
		names = append(names, s.Name)
	}
	return names, err
}

// Changes calls volume.Volume.Changes on the handle's open.
func (h *Handle) Changes(ctx context.Context, since *volume.Baseline, off, length int64, maxExtents int, dst []backend.Extent) ([]backend.Extent, error) {
	return h.attachment.extents(ctx, func(v *volume.Volume) ([]backend.Extent, error) {
		return v.Changes(ctx, since, off, length, maxExtents, dst)
	})
}

// Changes is Handle.Changes for an export and a snapshot given by name, from off to the end of the export. It returns
// no extents if off is the end.
func (g *Gateway) Changes(ctx context.Context, snapshot, export string, off int64, maxExtents int) ([]backend.Extent, error) {
	since, err := g.Baseline(ctx, snapshot)
	if err != nil {
		return nil, err
	}
	return g.survey(ctx, export, off, maxExtents, func(h *Handle, off, length int64, most int) ([]backend.Extent, error) {
		return h.Changes(ctx, since, off, length, most, nil)
	})
}

// Allocation is Handle.Extents for an export given by name, from off to the end of the export. It returns no extents if
// off is the end.
func (g *Gateway) Allocation(ctx context.Context, export string, off int64, maxExtents int) ([]backend.Extent, error) {
	return g.survey(ctx, export, off, maxExtents, func(h *Handle, off, length int64, most int) ([]backend.Extent, error) {
		return h.Extents(ctx, off, length, most, nil)
	})
}

// survey collects the extents of an export from off on, and reports its progress after each step. It does not take the
// volume from its owner.
func (g *Gateway) survey(ctx context.Context, export string, off int64, maxExtents int, ask func(h *Handle, off, length int64, most int) ([]backend.Extent, error)) ([]backend.Extent, error) {
	h, err := g.openToInspect(ctx, export)
	if err != nil {
		return nil, err
	}
	defer h.Release()
	size := h.Info().Size
	var found []backend.Extent
	for step := max(size/progressSteps/minProgressStep, 1) * minProgressStep; ; off += step {
		// Ask for one extent more than is wanted, to find out where the last one ends.
		more, err := ask(h, off, min(step, size-off), min(maxExtents, math.MaxInt-1)+1)
		if err != nil {
			return nil, err
		}
		for _, e := range more {
			found = backend.AppendExtent(found, e.Length, e.Hole)
		}
		if len(found) > maxExtents {
			return found[:max(1, maxExtents)], nil
		}
		backend.ReportProgress(ctx, min(off+step, size), size)
		if step >= size-off {
			return found, nil
		}
	}
}

// A survey reports its progress about progressSteps times, after multiples of minProgressStep bytes.
const (
	progressSteps   = 100
	minProgressStep = 64 << 30
)
