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

// An export in standby follows its volume without a lease. This file keeps such an export up to date with what other
// gateways do to the volume.

const (
	// standbyRetry is the pause before an open is replaced by one with the same epoch, which may be refused again.
	standbyRetry = 200 * time.Millisecond
)

// errUnopened is why readers wait after a restore of the metadata. Only an open can find out what the volume holds, and
// that would fence an owner which the metadata have forgotten.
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

// followAnew replaces a follower's open that the storage refuses, because the volume was opened again elsewhere or its
// layout has changed.
//
// Restored metadata may not know of the newer open. A gateway that still has the volume reports it to the MDS within
// about a second. If none does, the volume is free once the leases from before the restore have expired. The export
// then opens it, under an epoch that fences every open that the metadata may have lost. An export for readers waits
// instead.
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

// lookUp asks the MDS for the export's volume. It returns ErrNotFound also if the name now leads to another volume.
func (e *export) lookUp(ctx context.Context) (backend.VolumeInfo, error) {
	info, err := e.gateway.meta.Volume(ctx, e.name)
	return info, e.noteFound(info, err)
}

// noteFound applies the MDS's answer for the export's name. If the name leads to another volume now, the export is
// removed from the table and its attachments end. An export that owns its volume goes on whatever the answer, because
// the metadata may have been restored from an older state.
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
		e.notifyUpdated()
	}
	if errors.Is(err, backend.ErrNotFound) && e.presentTenure() == nil {
		return err
	}
	return nil
}

// proveOwner checks, before a new client joins, whether another gateway has taken the volume over. The export may not
// have noticed, if no request has failed since. The present writers are then judged at once, so that a new connection
// does not join an attachment which is about to be outdated.
func (e *export) proveOwner(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, e.gateway.times().Glance)
	defer cancel()
	if e.presentTenure() != nil {
		_ = e.volume().ProveOwner(ctx) // the open remembers a loss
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
