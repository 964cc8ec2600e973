package gateway

import (
	"context"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// errUnopened is why readers wait after a restore: only an open tells what the volume has, and it would fence
// an owner that the metadata have forgotten.
var errUnopened = fmt.Errorf("%w: the metadata were restored, and no client that may write has opened the volume since: `nbdinfo --map` as such a client is enough", backend.ErrUnreachable)

// OpenToRead is Open for clients that may only read; the caller refuses their changes. On a cluster it
// takes no lease, so it neither fences a writer nor keeps one out. A read sees all acknowledged changes.
//
// Readers have an export of their own, which stays in standby. On that of a writer, they would keep the
// lease after it has left, and lose the volume with it.
func (g *Gateway) OpenToRead(ctx context.Context, name string) (*Handle, error) {
	if !g.canFollow(name) {
		return g.open(ctx, name, true)
	}
	info, err := g.meta.Volume(ctx, name)
	if err != nil {
		return nil, err
	}
	return g.joinReaders(ctx, info)
}

// OpenOnWrite opens a disk whose client may have come only to look at it. On a backend with
// backend.Lacks.OtherWriters, where an open can fence a writer that is not known yet, the volume is opened at the
// first write. Elsewhere it is opened at once. ErrBusy while another owner has it.
func (g *Gateway) OpenOnWrite(ctx context.Context, name string) (*Handle, error) {
	if !g.traits.OtherWriters {
		return g.Open(ctx, name)
	}
	info, err := g.meta.Volume(ctx, name)
	if err != nil {
		return nil, err
	}
	if info.Owner != "" && info.Owner != g.opts.Owner && !g.opts.TakeOver {
		return nil, fmt.Errorf("%w: %s has volume %q open", backend.ErrBusy, info.Owner, info.Name)
	}
	return g.OpenOrStandBy(ctx, name)
}

// openToInspect is OpenToRead on behalf of the operator, who must be able to look at a restored volume.
func (g *Gateway) openToInspect(ctx context.Context, name string) (*Handle, error) {
	if g.canFollow(name) {
		info, err := g.meta.Volume(ctx, name)
		if err != nil {
			return nil, err
		}
		if !info.Restored {
			return g.joinReaders(ctx, info)
		}
	}
	return g.open(ctx, name, true)
}

// canFollow is false where an open excludes nobody.
func (g *Gateway) canFollow(name string) bool {
	return g.traits.Replicas != nil && !g.isSnapshot(name)
}

func (g *Gateway) joinReaders(ctx context.Context, info backend.VolumeInfo) (*Handle, error) {
	e, err := g.acquire(ctx, info.Name, info.ID, true)
	if err != nil {
		return nil, err
	}
	if e.volume().ID() != info.ID {
		e.release()
		return nil, replacedError(info.Name)
	}
	e.volume().SetInfo(info) // it may have grown since the last renewal
	return newHandle(e), nil
}

// exportKey is the place of an export in the table. That of readers has the id: no lease keeps the name
// from going to another volume.
func exportKey(name string, readersOf backend.VolumeID) string {
	if readersOf == 0 {
		return name
	}
	return fmt.Sprintf("%s\x00%d", name, uint64(readersOf))
}

// checkUnfollowed returns ErrBusy while clients here read a volume without a lease. Meta does not know of them.
func (g *Gateway) checkUnfollowed(v backend.VolumeInfo) error {
	if slices.ContainsFunc(g.openExports(), func(e *export) bool { return e.standby.Load() != nil && e.volume().ID() == v.ID }) {
		return g.openHere(v.Name, fmt.Errorf("%w: volume %q is open here", backend.ErrBusy, v.Name))
	}
	return nil
}
