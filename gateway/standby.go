package gateway

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/volume"
)

// An export in standby follows its volume without a lease. This file keeps it up with what happens elsewhere.

const (
	// standbyRetry is the pause before an open is replaced by one with the same epoch, which may be refused again.
	standbyRetry = 200 * time.Millisecond
)

// errUnopened is why readers wait after a restore: only an open tells what the volume has, and it would fence
// an owner that the metadata have forgotten.
var errUnopened = fmt.Errorf("%w: the metadata were restored, and no client that may write has opened the volume since: `nbdinfo --map` as such a client is enough", backend.ErrUnreachable)

// standBy gives an export that is being opened an open that follows the volume.
func (e *export) standBy(ctx context.Context) error {
	g := e.gateway
	v, info, err := e.follow(ctx)
	switch {
	case err != nil:
		return err
	case e.forReaders:
		g.log.Info("export opened for clients that only read", "volume", e.name, "owner", info.Owner)
	case g.traits.OtherWriters:
		g.log.Info("export opened: clients read it, and the first write opens the volume", "volume", e.name, "owner", info.Owner)
	default:
		g.log.Info("another gateway has the volume: clients here read it, and the first write takes it over", "volume", e.name, "owner", info.Owner)
	}
	e.replace(v, nil)
	return nil
}

func (e *export) follow(ctx context.Context) (*volume.Volume, backend.VolumeInfo, error) {
	g := e.gateway
	v, info, err := volume.Follow(ctx, g.meta, g.chunks, e.name, g.options())
	if err = e.noteFound(info, err); err != nil && v != nil {
		err = errors.Join(err, v.Close(ctx))
	}
	return v, info, err
}

// followAnew replaces an open that is refused, because the volume was opened again elsewhere or has another layout.
//
// Restored metadata may not know of that. A gateway that still has the volume tells the MDS within a
// second or so. If none does, the volume is free once leases from before the restore have ended. Then
// the export opens it, under an epoch that fences all that there may have been. That of readers waits.
func (e *export) followAnew(ctx context.Context) error {
	g, v := e.gateway, e.volume()
	next, info, err := e.follow(ctx)
	switch {
	case err != nil:
		return err
	case next.Epoch() > v.Epoch():
		g.log.Info("the volume was opened anew elsewhere: clients here go on reading", "volume", e.name, "owner", info.Owner)
	case info.Restored && e.forReaders:
		err = errUnopened
		e.sayUnopened.Do(func() { g.log.Warn("clients that only read have to wait", "volume", e.name, "error", err) })
	case info.Restored:
		if err = e.own(ctx, backend.OpenExclusive, attach.Purpose{}); errors.Is(err, backend.ErrBusy) {
			err = fmt.Errorf("%w: the metadata were restored, and who had the volume open may still say so: %w", backend.ErrUnreachable, err)
		}
		return errors.Join(err, next.Close(ctx))
	case next.Epoch() < v.Epoch() && !g.traits.OtherWriters:
		err = fmt.Errorf("%w: the metadata are older than the last open of the volume, and the MDS has not noticed yet", backend.ErrUnreachable)
	default:
		waits.Sleep(ctx, standbyRetry)
	}
	if err != nil {
		return errors.Join(err, next.Close(ctx))
	}
	e.replace(next, nil)
	return nil
}

// lookUp asks the MDS for the export's volume. ErrNotFound also if another one has got its name.
func (e *export) lookUp(ctx context.Context) (backend.VolumeInfo, error) {
	info, err := e.gateway.meta.Volume(ctx, e.name)
	return info, e.noteFound(info, err)
}

// noteFound takes in what the MDS has answered for the export's name. If that leads to another volume now, the export
// makes way for a new one, and its attachments end. An owner goes on whatever the answer: the metadata may be restored ones.
func (e *export) noteFound(info backend.VolumeInfo, err error) error {
	g := e.gateway
	e.mu.Lock()
	defer e.mu.Unlock()
	if err == nil && info.ID != e.id {
		err = replacedError(e.name)
	}
	switch {
	case e.tenure != nil, e.volume() == nil && err != nil:
	case err == nil:
		e.owner, e.missing = info.Owner, nil
	case errors.Is(err, attach.ErrReplaced):
		e.missing = err
		g.mu.Lock()
		g.unlistLocked(e)
		g.mu.Unlock()
		for _, a := range e.attached {
			if a.state.Unwritten() {
				a.endLocked(attach.Dropped, fmt.Errorf("%w: connect again to use that one", err))
			} else {
				a.endLocked(attach.Dropped, fmt.Errorf("%w: %v", backend.ErrStaleEpoch, err))
			}
		}
	case errors.Is(err, backend.ErrNotFound):
		e.missing = err
	}
	return err
}

// refresh brings the size up to date, which another gateway may have changed since the last renewal. It returns
// ErrNotFound if the export follows a volume that is gone, and nil if the MDS is away.
func (e *export) refresh(ctx context.Context) error {
	if !e.volume().Replicated() || e.gateway.metaWatch.silentFor() > 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, e.gateway.times().Glance)
	defer cancel()
	info, err := e.lookUp(ctx)
	if v := e.volume(); err == nil && info.Size > v.Size() {
		v.SetInfo(info)
		e.announce()
	}
	if errors.Is(err, backend.ErrNotFound) && e.presentTenure() == nil {
		return err
	}
	return nil
}

// proveOwner finds out whether another gateway has taken the volume over, before a new client joins: no request may have
// failed since. The writers here are judged at once then, so that a new connection does not share the fate of an old one.
func (e *export) proveOwner(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, e.gateway.times().Glance)
	defer cancel()
	if e.presentTenure() != nil {
		_ = e.volume().ProveOwner(ctx) // the open keeps the result
	}
	e.mu.Lock()
	attached := e.attached
	e.mu.Unlock()
	for _, a := range attached {
		if a.State() == attach.Returning {
			_ = e.waiting.await(ctx, need{attachment: a})
		}
	}
}
