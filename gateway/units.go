package gateway

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/volume"
)

// This file has what the units of targets need to pass a volume from one gateway to another.

// Self describes the gateway. It is for the front ends of this module.
func (g *Gateway) Self() attach.Self {
	return attach.Self{Name: g.opts.Owner, ReadOnly: g.opts.ReadOnly, Meta: g.meta}
}

// WritesBlocksWhole reports whether an aligned write of backend.ChecksumBlock bytes is atomic across a power cut. The
// raft log of our cluster ensures that. On other backends it holds only for a sector.
func (g *Gateway) WritesBlocksWhole() bool { return g.traits.Replicas != nil && !g.traits.OtherWriters }

// AwaitUnitsGone waits until no gateway has the volume attached for a unit, or ctx ends. Gateways learn within about a
// second that the last unit was removed.
func (g *Gateway) AwaitUnitsGone(ctx context.Context, name string) {
	for range waits.NowAndTicks(ctx, renewEvery/20) {
		v, err := g.Volume(ctx, name)
		if err != nil {
			return
		}
		all, everywhere, err := g.reports(ctx, v.ID)
		hasUnit := attach.Names(all, func(c attach.Client) bool { return c.Kind == attach.Unit }) != ""
		// An owner withdraws its report before it closes the volume, so an owner without a report is still closing.
		closes := v.Owner != "" && (everywhere || !g.isOther(v.Owner)) && !slices.ContainsFunc(all, func(r attach.Report) bool { return r.Gateway == v.Owner })
		if err != nil || !hasUnit && !closes {
			return
		}
	}
}

// Reaches returns nil if the MDS and the leaders of the given copysets answer this gateway for a volume. If copysets is
// empty, it asks the copyset of the volume's first chunk. It does not disturb the volume's owner.
func (g *Gateway) Reaches(ctx context.Context, name string, copysets []backend.CopysetID) error {
	if g.traits.Replicas == nil {
		_, err := g.meta.Volume(ctx, name)
		return err
	}
	o := g.options()
	o.Log = slog.New(slog.DiscardHandler)
	v, _, err := volume.Follow(ctx, g.meta, g.chunks, name, o)
	if err != nil {
		return err
	}
	return cmp.Or(v.Probe(ctx, copysets), v.Close(ctx))
}

// takeFrom takes the lease from another gateway if that still has the epoch r.From. The open that follows fences that
// gateway.
func (g *Gateway) takeFrom(ctx context.Context, r attach.Request) error {
	if r.From == 0 {
		return nil
	}
	v, err := g.meta.Volume(ctx, r.Volume)
	if err == nil && v.ID == r.Identity.Volume && v.Epoch == r.From && g.isOther(v.Owner) {
		_, _, err = g.lease(backend.WithFormerEpoch(ctx, r.From), v, backend.OpenTakeOver, attach.Purpose{})
	}
	return err
}

// Movable implements attach.Attachment.
func (a *attachment) Movable() bool {
	return !a.export.anyAttached(func(a *attachment) bool { return a.Kind != attach.Unit }) && !a.export.kept.Load()
}

// maxProbed bounds the copysets that Stalled names.
const maxProbed = 16

// Stalled implements attach.Attachment.
func (a *attachment) Stalled(long time.Duration) (copysets []backend.CopysetID, stalled bool) {
	v := a.export.volume()
	for _, s := range v.Stalls() {
		if time.Since(s.Since) >= long && len(copysets) < maxProbed {
			copysets = append(copysets, s.Copyset)
		}
	}
	if len(copysets) > 0 || a.export.gateway.metaWatch.silentFor() == 0 {
		return copysets, len(copysets) > 0
	}
	_, longest := v.Waiting()
	return nil, longest >= long
}

// Lose implements attach.Attachment.
func (a *attachment) Lose() {
	if v, err := a.open(); err == nil && v.Replicated() {
		v.ApplyUpdate(backend.VolumeUpdate{Lost: true})
	}
}

// Size implements attach.Attachment.
func (a *attachment) Size(ctx context.Context) int64 {
	_ = a.export.refresh(ctx) // requests fail if the volume is gone
	return a.export.volume().Size()
}

// Succeeds implements attach.Attachment.
func (a *attachment) Succeeds(epoch backend.Epoch) bool {
	t := a.export.presentTenure()
	return t != nil && (t.Previous == epoch || a.export.volume().Epoch() == epoch)
}

// CutOff implements attach.Attachment.
func (a *attachment) CutOff(long time.Duration) bool {
	copysets, _ := a.Stalled(long)
	return len(copysets) > 0 && a.export.gateway.metaWatch.silentFor() > 0
}
