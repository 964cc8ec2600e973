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

// While a round of a mirror is being received, the secondary volume is inconsistent. So its name leads clients to the
// snapshot of the last complete round. Each client stays with the snapshot that it got, because a mounted file system
// must not change under its reader.

// visibleVolume returns the volume itself or, for a secondary, the snapshot of its last complete round.
func (g *Gateway) visibleVolume(ctx context.Context, name string) (backend.VolumeInfo, error) {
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

// standIn returns the name of the snapshot that an attach request gets in place of the volume, or "" if it gets the
// volume itself.
func (g *Gateway) standIn(ctx context.Context, r attach.Request, v backend.VolumeInfo) (string, error) {
	if of, version := r.Identity.Volume.Split(); of == v.ID && version != 0 && g.traits.Clones != nil { // a client returns to the snapshot that it had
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
	s, err := g.visibleVolume(ctx, v.Name)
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

// Rewind calls volume.Volume.RollBack or, if snapshot is nil, DropLayers. It is for the mirrors of this module, which
// have exclusive use of the volume.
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
