package gateway

import (
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/volume"
)

// The secondary of a mirror holds half a round for much of the time. So its name leads clients to the snapshot of the last
// complete round, and each stays with that snapshot: a mounted file system must not change under its reader.

// shown returns the volume itself or, for a secondary, the snapshot that stands for it.
func (g *Gateway) shown(ctx context.Context, name string) (backend.VolumeInfo, error) {
	for last := ""; ; {
		v, err := g.meta.Volume(ctx, name)
		if err != nil || v.State != backend.VolumeSecondary {
			return v, err
		} else if g.traits.Bookmarks != nil {
			return v, fmt.Errorf("%w: %q was handed over to the other site of its mirror: use it there, or end the mirror here with `volume mirror rm`", backend.ErrBusy, v.Name)
		} else if v.Shown == last {
			return v, fmt.Errorf("%w: %q is the secondary of a mirror, and has no complete round: see `volume mirror list`", backend.ErrBusy, v.Name)
		} else if s, err := g.meta.Volume(ctx, v.Shown); !errors.Is(err, backend.ErrNotFound) {
			return s, err
		}
		last = v.Shown // The next round may just have replaced it.
	}
}

// standIn returns the name of the snapshot that a request for a volume gets, or "" if it gets the volume.
func (g *Gateway) standIn(ctx context.Context, r attach.Request, v backend.VolumeInfo) (string, error) {
	if of, version := r.Identity.Volume.Split(); of == v.ID && version != 0 && g.traits.Clones != nil { // a client that returns
		s, err := g.traits.Clones.Source(ctx, r.Identity.Volume)
		return s.Name, err
	}
	switch {
	case v.State != backend.VolumeSecondary || r.Rollback:
		return "", nil
	case r.Stamp != 0:
		return "", attach.ErrOutdated
	case r.Identity.Volume != 0 || r.Refusal != nil || r.Kind == attach.Unit: // These need the volume itself.
		return "", fmt.Errorf("volume %q: %w", v.Name, pairing.ErrSecondary)
	}
	s, err := g.shown(ctx, v.Name)
	return s.Name, err
}

func (g *Gateway) attachStandIn(ctx context.Context, r attach.Request, snapshot string) (*Handle, error) {
	of := r
	of.Volume, of.Caches = snapshot, false
	h, err := g.attachUnlessOutdated(ctx, of)
	if errors.Is(err, backend.ErrNotFound) {
		if now, _ := g.meta.Volume(ctx, r.Volume); r.Identity.Volume == 0 && now.Shown != snapshot { // The next round has replaced it.
			return g.attachUnlessOutdated(ctx, r)
		}
	}
	return h, err
}

// Rewind is volume.Volume.RollBack or, without a snapshot, DropLayers. It is for the mirrors of this module, which have the
// volume for themselves.
func (h *Handle) Rewind(ctx context.Context, snapshot *Handle, progress volume.Progress) error {
	if err := (rollback{attachment: h.attachment}).begin(ctx); err != nil {
		return err
	}
	return h.ask(ctx, func(v *volume.Volume, ctx context.Context) error {
		if snapshot == nil {
			return v.DropLayers(ctx)
		}
		return v.RollBack(ctx, snapshot.export.volume(), progress)
	})
}
