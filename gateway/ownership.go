package gateway

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/volume"
)

// An export either owns its volume or follows it. An export that follows only reads. It has no epoch of its own, and
// uses that of the volume's newest open, at any gateway. This file switches an export between the two roles, and moves
// its attachments through their states.
//
// Steps that call the MDS run one at a time, under the lock export.turn. The open is replaced while requests are in
// flight. Requests that the old open refuses are sent to the new one, so clients only see a delay.

// need describes what an attachment is waiting for, before it can start or before a request can be served.
type need struct {
	*attachment
	// change says that the client is about to write. claim says that this gateway must open the volume, and fail if
	// another gateway owns it.
	change, claim bool
	// refused is the open that has refused the request, or nil.
	refused *volume.Volume
}

// provide makes one attempt to meet a need. After a success, the request is routed again.
func (e *export) provide(ctx context.Context, n need) error {
	done, err := e.takeTurn(ctx)
	if err != nil {
		return err
	}
	defer done()
	if n.change && !n.claim && n.State() == attach.Holding {
		if err := e.checkLoss(ctx); err != nil {
			return err
		}
	}
	switch state := n.State(); {
	case state.Final():
		_, err := n.open()
		return err
	case state == attach.Returning:
		return e.readmit(ctx, n.attachment)
	case state == attach.Standby && n.claim:
		err = e.own(ctx, backend.OpenExclusive, attach.Purpose{})
	case state == attach.Standby && n.change, state == attach.Holding && n.change && e.needsNewEpoch():
		err = e.gateway.refuseOutdated(ctx, n.Writer, e.name, e.id) // an outdated client must not fence the rightful writer
		if err == nil {
			err = e.takeOver(ctx)
		}
	case state == attach.Standby && n.refused == e.volume():
		return e.followAnew(ctx)
	case n.refused == e.volume(): // the open still owns the volume, so the error is about something else
		return errNoOtherOpen
	}
	if err == nil && n.change && n.State() == attach.Holding {
		err = e.letWrite(ctx, n.attachment)
	}
	if errors.Is(err, attach.ErrOutdated) {
		return n.outdate(ctx)
	}
	return err
}

// checkLoss finds out whether another gateway has taken the volume since the lease was last renewed. A copyset can
// answer that without the MDS. Without this check, a client about to make its first write could get the stamp of an
// open that is already lost. The other gateway's writes would then outdate it, although they came before its own.
func (e *export) checkLoss(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, e.gateway.times().Renew)
	defer cancel()
	if err := e.volume().ProveOwner(ctx); !errors.Is(err, backend.ErrStaleEpoch) { // not returned: noteLoss finds it in Volume.Lost
		return err
	}
	return nil
}

// errNoOtherOpen means that a retry on another open would not help, so the request fails with its original error.
var errNoOtherOpen = errors.New("no other open would serve it")

func (g *Gateway) writerHistory() *attach.WriterHistory {
	return &attach.WriterHistory{Records: g.meta, Traits: g.traits, Gateway: g.opts.Owner, OpenTimeout: g.times().Call, Log: g.log}
}

// lease gets the lease of a volume. Every open of this gateway goes through it, so the WriterHistory sees them all.
func (g *Gateway) lease(ctx context.Context, v backend.VolumeInfo, mode backend.OpenMode, p attach.Purpose) (backend.Lease, *attach.OpenRecord, error) {
	return g.writerHistory().Open(ctx, v, p, func(ctx context.Context) (backend.Lease, error) {
		lease, err := g.meta.OpenVolume(ctx, v.Name, g.opts.Owner, mode)
		if err != nil || lease.Volume.ID == v.ID {
			return lease, err
		} else if !lease.Taken { // if Taken, let it expire: after a close, the next open would not fence the former owner
			err = g.meta.CloseVolume(ctx, lease.Volume.ID, lease.Epoch)
		}
		return backend.Lease{}, errors.Join(replacedError(v.Name), err)
	})
}

// openVolume opens a volume under a new lease.
func (g *Gateway) openVolume(ctx context.Context, v backend.VolumeInfo, mode backend.OpenMode, p attach.Purpose) (*volume.Volume, *attach.OpenRecord, error) {
	lease, t, err := g.lease(ctx, v, mode, p)
	if err != nil {
		return nil, nil, err
	}
	t.Previous = lease.Previous
	o := g.options()
	o.Mode = mode
	open, err := volume.OpenLeased(ctx, g.meta, g.chunks, lease, o)
	return open, t, err
}

// own makes the export the owner of its volume.
func (e *export) own(ctx context.Context, mode backend.OpenMode, p attach.Purpose) error {
	info, err := e.lookUp(ctx)
	if err != nil {
		return err
	}
	return e.ownFound(ctx, info, mode, p)
}

func (e *export) ownFound(ctx context.Context, info backend.VolumeInfo, mode backend.OpenMode, p attach.Purpose) error {
	g := e.gateway
	if g.opts.TakeOver && mode != backend.OpenRollback {
		mode, p.Forced = backend.OpenTakeOver, p.Stamp == 0
	}
	v, t, err := g.openVolume(ctx, info, mode, p)
	if err != nil {
		return err
	}
	if e.volume() != nil {
		g.log.Info("the volume is here now", "volume", e.name, "epoch", v.Epoch(), "taken_from", info.Owner)
	}
	e.replace(v, t)
	if e.state().Disk {
		e.noteDisk(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, g.times().Renew)
	defer cancel()
	for _, name := range listsOf(e.name, e.id, "") {
		_, _ = e.refreshList(ctx, name) // best effort: without a cached list, the first write needs the MDS
	}
	return nil
}

// takeOver opens the volume for a client's first write. It returns ErrReadOnly if a client at another gateway, such as
// a kernel device, pins the volume there (see attach.Policy.Pins).
func (e *export) takeOver(ctx context.Context) error {
	switch g, err := e.gateway, e.own(ctx, backend.OpenMove, attach.Purpose{}); {
	case errors.Is(err, backend.ErrRollingBack):
		return err
	case g.traits.OtherWriters && (errors.Is(err, backend.ErrBusy) || errors.Is(err, backend.ErrNotSupported)):
		e.sayRefused.Do(func() { g.log.Warn("writes are refused", "volume", e.name, "error", err) })
		return fmt.Errorf("%w here: %v", ErrReadOnly, err)
	case errors.Is(err, backend.ErrBusy):
		return fmt.Errorf("%w here: %w: unmap it there, map it with --standby there too, or serve --take-over", ErrReadOnly, err)
	default:
		return err
	}
}

// needsNewEpoch reports whether the volume must be opened again before a new client writes. That is so if a writer with
// Policy.Sole has detached during the present open. Its stamp is this open's epoch, so without a new epoch it could
// return after the new client's writes and not be outdated. The result is still false while another writer, or an
// attachment with Policy.EndsOnTakeover, uses the present open.
func (e *export) needsNewEpoch() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.vacated && !slices.ContainsFunc(e.attached, func(a *attachment) bool { return a.state == attach.Writing || a.EndsOnTakeover })
}

func (e *export) writersLocked() []*attachment {
	return slices.DeleteFunc(slices.Clone(e.attached), func(a *attachment) bool { return a.state != attach.Writing })
}

// letWrite turns a client that has not written into a writer. Before the first write is served, it outdates the earlier
// writers, and stores the client's stamp for its next gateway.
func (e *export) letWrite(ctx context.Context, a *attachment) (err error) {
	e.mu.Lock()
	t, writers := e.tenure, e.writersLocked()
	e.mu.Unlock()
	if t == nil {
		return nil
	}
	if a.Kind != attach.Unit { // the hosts of a unit are listed one by one, in Enter
		err = e.registerWriter(ctx, t, attach.Applicant{Writer: a.Writer})
	}
	if err != nil {
		return err
	}
	if a.Sole || len(writers) == 0 {
		err = t.Begin(ctx)
	}
	if errors.Is(err, backend.ErrStaleEpoch) {
		e.volume().ApplyUpdate(backend.VolumeUpdate{Lost: true})
		return fmt.Errorf("%w: volume %q has just been opened elsewhere", backend.ErrUnreachable, e.name)
	}
	if err == nil && a.Remember != nil {
		if err = t.Keep(ctx); err == nil {
			err = a.Remember(ctx, t.Stamp())
		}
	}
	if err != nil {
		return err
	}
	for _, other := range writers {
		if a.Sole && other.Sole {
			_ = other.outdate(ctx)
		}
	}
	e.grant(a, t, attach.Wrote)
	return nil
}

// grant lets a client write under the open of t, unless that open was lost meanwhile.
func (e *export) grant(a *attachment, t *attach.OpenRecord, event attach.Event) {
	stamp := t.Stamp()
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.tenure == t && a.state.After(event) == attach.Writing {
		a.stamp, a.fenced = stamp, false
		a.applyLocked(event)
	}
}

// returnMode is the mode in which a returning writer opens its volume. The open happens only if the WriterHistory shows
// that no client of the present owner has written. Taking the volume therefore outdates none of them: they go back to
// standby.
const returnMode = backend.OpenMove

// readmit decides about a client that is Returning: it either lets the client write again or outdates it.
func (e *export) readmit(ctx context.Context, a *attachment) (err error) {
	e.mu.Lock()
	p := attach.Purpose{Stamp: a.stamp, FenceAfterRestore: a.FenceAfterRestore, Fenced: a.fenced}
	e.mu.Unlock()
	if e.presentTenure() == nil {
		err = e.own(ctx, returnMode, p)
	}
	switch t := e.presentTenure(); {
	case errors.Is(err, attach.ErrOutdated), err == nil && t != nil && !t.Admits(p.Stamp, a.Sole):
		return a.outdate(ctx)
	case errors.Is(err, backend.ErrNotFound):
		err = fmt.Errorf("%w: %v", backend.ErrStaleEpoch, err)
		e.mu.Lock()
		defer e.mu.Unlock()
		a.endLocked(attach.Dropped, err)
	case err == nil && t != nil:
		a.storeStamp(ctx, t.Stamp())
		e.grant(a, t, attach.Cleared)
	}
	return err
}

// noteLoss checks whether the storage or the MDS has refused the export's open. If so, the export stops being the
// owner, and its attachments change their states.
func (e *export) noteLoss() {
	if e.volume().Lost() == nil {
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	lost := e.volume().Lost()
	if e.tenure == nil || lost == nil || !errors.Is(lost, backend.ErrStaleEpoch) {
		return
	}
	e.tenure = nil
	for _, a := range e.attached {
		if a.EndsOnTakeover || attach.FenceUnwritten.Planted() && a.state == attach.Holding {
			a.endLocked(attach.Dropped, lost)
			continue
		}
		wrote := a.state == attach.Writing
		a.applyLocked(attach.Taken)
		if wrote {
			a.fenced = true
			a.judgeSoon()
		}
	}
}

// replace makes next the open of the export and closes the old one. t is nil if next only follows the volume.
func (e *export) replace(next *volume.Volume, t *attach.OpenRecord) {
	e.mu.Lock()
	defer e.mu.Unlock()
	former := e.current.Swap(next)
	e.lists = map[string]attach.Writers{}
	e.tenure, e.vacated = t, false
	if t != nil {
		e.owner, e.missing = "", nil
		for _, a := range e.attached {
			a.applyLocked(attach.Opened)
		}
	}
	if former == nil {
		return
	}
	e.notifyUpdated()
	e.background.Go(func() {
		ctx, cancel := context.WithCancel(context.Background())
		cancel() // nothing to wait for
		_ = former.Close(ctx)
	})
}

// epochRaised gives the writers of an open new stamps, when the backend has raised its epoch.
func (g *Gateway) epochRaised(id backend.VolumeID, opened, now backend.Epoch) {
	ctx, cancel := context.WithTimeout(context.Background(), g.times().Renew)
	defer cancel()
	for _, e := range g.openExports() {
		e.mu.Lock()
		t, writers := e.tenure, e.writersLocked()
		if t == nil || e.id != id || e.volume().Epoch() != opened {
			e.mu.Unlock()
			continue
		}
		for _, a := range writers {
			a.stamp = attach.Stamp(now)
		}
		e.mu.Unlock()
		for _, a := range writers {
			a.storeStamp(ctx, attach.Stamp(now))
		}
		_ = t.Raise(ctx, now) // best effort: the attached clients have their new stamps
	}
}
