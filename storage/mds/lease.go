package mds

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// acquire gives owner the lease of v under a new epoch, which fences the earlier opener. taken
// says that the last opener has neither closed nor drained the volume. Who may have it:
//
//	v is                        mode       result
//	not open                    any        opened
//	open in the background      any        opened
//	open and alive              background ErrBusy
//	open by another, not alive  background ErrBusy for one more lease time, then opened
//	open by the same owner      any other  opened
//	open by another, not alive  any other  opened
//	open by another             exclusive  ErrBusy
//	                            move       ErrBusy if it is a disk there, else opened
//	                            take-over  opened
//	                            failover   opened; the caller has checked that the owner has failed
func (m *MDS) acquire(v *store.Volume, owner string, mode backend.OpenMode) (taken bool, err error) {
	if v.RollingBack && mode != backend.OpenRollback {
		return false, backend.ErrRollingBack
	}
	background := mode == backend.OpenBackground
	if v.Mirror.Secondary && mode != backend.OpenRollback && !background {
		return false, pairing.ErrSecondary
	}
	held := v.Lease != nil && !v.Lease.Background
	// A silent owner may still serve its clients, so background work waits longer for it.
	if held && background && (m.renewals.alive(v) || v.Lease.Owner() != owner && m.renewals.heardLately(v)) {
		return false, openBy(v, backend.ErrBusy)
	}
	if held && v.Lease.Owner() != owner && mode != backend.OpenTakeOver && mode != backend.OpenFailover && m.renewals.alive(v) {
		err := backend.ErrBusy
		if mode == backend.OpenMove {
			err = m.renewals.checkMove(v)
		}
		if err != nil {
			return false, openBy(v, err)
		}
	}
	taken = v.Lease != nil && !m.renewals.drained.recent(openKey{v.ID, v.Epoch}) || v.Unclosed
	v.Epoch = max(v.Epoch, v.Floor, m.firstEpoch) + 1
	v.Lease, v.Unclosed = store.NewLease(owner), false
	v.Lease.Background = background
	v.Floor, v.Restored = 0, false
	return taken, nil
}

// openBy adds the name of the volume's owner to err.
func openBy(v *store.Volume, err error) error {
	return fmt.Errorf("%w: open by %q: close it there first", err, v.Lease.Owner())
}

// endLease ends the lease of an owner that is not alive. It returns ErrBusy if the volume or one of its snapshots is in
// use.
func (m *MDS) endLease(tx store.Txn, v *store.Volume) error {
	if err := cmp.Or(m.checkUncopied(tx, v), m.checkUnread(v.ID), m.checkUnused(tx, v, "")); err != nil {
		return err
	}
	if v.Lease != nil {
		v.Lease, v.Unclosed = nil, true
	}
	return nil
}

// checkUncopied returns ErrBusy while a lazy copy in another store needs a snapshot of the volume.
func (m *MDS) checkUncopied(tx store.Txn, v *store.Volume) error {
	all, err := m.infosOfSnapshots(tx, v)
	if i := slices.IndexFunc(all, func(s backend.VolumeInfo) bool { return pairing.IsPin(s.Name) }); i >= 0 {
		return fmt.Errorf("%w: a lazy copy reads it: wait for that task in the other store or, if it was given up, run `volume snapshot rm %s --force`", backend.ErrBusy, all[i].Name)
	}
	return err
}

// checkUnused returns ErrBusy, with the names of the clients, while a gateway other than caller has a live lease of the
// volume, or while a client without a lease guards it.
func (m *MDS) checkUnused(tx store.Txn, v *store.Volume, caller string) error {
	reports, err := m.attached.list(tx, v.ID)
	if err != nil || v.Lease == nil || v.Lease.Owner() == caller || !m.renewals.alive(v) {
		return cmp.Or(err, attach.CheckUnguarded(reports...))
	}
	if names := attach.Names(reports, attach.Client.Works); names != "" {
		return fmt.Errorf("%w; it is attached to %s", openBy(v, backend.ErrBusy), names)
	}
	return openBy(v, backend.ErrBusy)
}

// checkEpoch returns an error unless v is open under epoch. It is ErrStaleEpoch if that open has ended.
func checkEpoch(v *store.Volume, epoch backend.Epoch) error {
	switch {
	case v.Resumable(epoch):
		return fmt.Errorf("%w: the metadata were restored, and the gateway that has %s open has not said so yet", backend.ErrUnreachable, v.ID)
	case epoch > v.Epoch:
		return fmt.Errorf("%w: epoch %d of %s was never given out: the last is %d", backend.ErrInvalid, epoch, v.ID, v.Epoch)
	case epoch < v.Epoch:
		return fmt.Errorf("%w: epoch %d of %s, now at %d", backend.ErrStaleEpoch, epoch, v.ID, v.Epoch)
	case v.Lease == nil:
		return fmt.Errorf("%w: epoch %d of %s was closed: open the volume again", backend.ErrStaleEpoch, epoch, v.ID)
	}
	return nil
}

// OpenVolume implements backend.Meta.
func (m *MDS) OpenVolume(ctx context.Context, name, owner string, mode backend.OpenMode) (backend.Lease, error) {
	if m.namesSnapshot(name) {
		return m.openSnapshot(ctx, name, mode)
	}
	name, err := store.CleanName(name)
	if err != nil {
		return backend.Lease{}, err
	}
	if mode > backend.OpenFailover {
		return backend.Lease{}, fmt.Errorf("open volume %q: %w: mode %d: use OpenExclusive, OpenTakeOver or OpenMove", name, backend.ErrInvalid, mode)
	}
	if err := store.CheckOwner(owner); err != nil {
		return backend.Lease{}, fmt.Errorf("open volume %q: %w", name, err)
	}
	if err := m.AwaitWitnesses(ctx); err != nil { // the witnesses may show that epochs and sessions must be skipped
		return backend.Lease{}, err
	}
	inv, err := m.inventoryForOpen(ctx, name)
	if err != nil {
		return backend.Lease{}, fmt.Errorf("open volume %q: %w", name, err)
	}
	var lease backend.Lease
	var before backend.Epoch
	var former *store.Lease // stays nil when a request is repeated, so a takeover is reported once
	err = m.updateOnce(ctx, store.OpenRequest, func(tx store.Txn) (store.Request, error) {
		v, err := findVolume(tx, name)
		if err == nil {
			err = m.checkKey(v)
		}
		if err != nil {
			return store.Request{}, err
		}
		if from := backend.FormerEpoch(ctx); from != 0 && from != v.Epoch {
			return store.Request{}, fmt.Errorf("%w: it was opened again since epoch %d", backend.ErrBusy, from)
		}
		if mode == backend.OpenFailover {
			if err := m.checkFailover(ctx, v, owner); err != nil {
				return store.Request{}, err
			}
		}
		if mode == backend.OpenRollback && !v.RollingBack && !v.Mirror.Secondary {
			if err := m.checkUnused(tx, v, owner); err != nil {
				return store.Request{}, err
			}
		}
		before, former = v.Epoch, v.Lease
		if err := m.admitRestored(tx, v, inv); err != nil {
			return store.Request{}, err
		}
		if mode == backend.OpenRollback {
			if err := endFormerWorker(tx, v, owner); err != nil {
				return store.Request{}, err
			}
		}
		taken, err := m.acquire(v, owner, mode)
		if err != nil {
			return store.Request{}, err
		}
		session, err := store.SessionIDs.Take(tx, 1)
		if err != nil {
			return store.Request{}, err
		}
		// Renew at once, or the next transaction would find the lease expired.
		m.renewals.renew(backend.Open{Volume: v.ID, Epoch: v.Epoch})
		lease = backend.Lease{Volume: v.Info(), Epoch: v.Epoch, Mode: mode, Session: backend.SessionID(session), Taken: taken, Previous: before}
		return store.Request{Volume: v.ID, Epoch: lease.Epoch, Session: lease.Session}, store.PutVolume(tx, v)
	}, func(tx store.Txn, done store.Request) error {
		former = nil
		v, err := store.GetVolume(tx, done.Volume)
		if err == nil {
			err = checkEpoch(v, done.Epoch)
		}
		if err != nil {
			return fmt.Errorf("it was opened, and lost since: %w", err)
		}
		// Whether the volume was taken is not stored; Taken does no harm if it was not.
		lease = backend.Lease{Volume: v.Info(), Epoch: done.Epoch, Mode: mode, Session: done.Session, Taken: true}
		return nil
	})
	if err != nil {
		return backend.Lease{}, fmt.Errorf("open volume %q: %w", name, err)
	}
	m.renewals.end(lease.Volume.ID, before)
	m.renewals.renew(backend.Open{Volume: lease.Volume.ID, Epoch: lease.Epoch})
	// Background work only borrows a volume, so taking the volume from it is no takeover.
	if m.takenOver != nil && former != nil && !former.Background && former.Owner() != owner {
		m.takenOver(lease.Volume.Name, former.Owner(), owner)
	}
	// The last owner may have died in the middle of a move. The old chunks must be fenced against readers before this
	// owner writes to the new ones.
	if err := m.mover.fenceReplaced(ctx, lease.Volume.ID); err != nil {
		return backend.Lease{}, fmt.Errorf("open volume %q: %w", name, err)
	}
	return lease, nil
}

// CloseVolume implements backend.Meta. Closing a volume again is no error unless it was opened since, because the first
// answer may have been lost.
func (m *MDS) CloseVolume(ctx context.Context, id backend.VolumeID, epoch backend.Epoch) error {
	if m.servesSnapshot(id) {
		m.renewals.closed.see(openKey{id, epoch})
		m.renewals.readers.forget(openKey{id, epoch})
		return nil
	}
	err := m.updateOnce(ctx, store.CloseRequest, func(tx store.Txn) (store.Request, error) {
		done := store.Request{Volume: id, Epoch: epoch}
		v, err := store.GetVolume(tx, id)
		if err != nil || epoch == v.Epoch && epoch != 0 && v.Lease == nil {
			return done, err
		}
		if err := checkEpoch(v, epoch); err != nil {
			return done, err
		}
		v.Lease = nil
		return done, store.PutVolume(tx, v)
	}, doNothing)
	if err != nil {
		return fmt.Errorf("close %s: %w", id, err)
	}
	m.renewals.end(id, epoch)
	return nil
}

// ReleaseAll ends every lease and returns how many there were. It is for callers who know
// that all owners are dead. Epochs are not reused.
func (m *MDS) ReleaseAll(ctx context.Context) (int, error) {
	volumes, err := m.Volumes(ctx, "")
	if err != nil {
		return 0, err
	}
	released := 0
	for _, info := range volumes {
		wasOpen := false
		err := m.db.Update(ctx, func(tx store.Txn) error {
			v, err := store.GetVolume(tx, info.ID)
			if err != nil {
				return err
			}
			wasOpen = v.Lease != nil
			if !wasOpen {
				return nil
			}
			v.Lease = nil
			return store.PutVolume(tx, v)
		})
		if err != nil {
			return released, fmt.Errorf("release %s: %w", info.ID, err)
		}
		if wasOpen {
			released++
		}
	}
	return released, nil
}

// maxRenewal bounds the opens of one Renew.
const maxRenewal = 64 << 10

// Renew implements backend.Meta.
func (m *MDS) Renew(ctx context.Context, opens []backend.Open) (updates []backend.VolumeUpdate, err error) {
	if len(opens) > maxRenewal {
		return nil, fmt.Errorf("%w: renewal of %d opens: at most %d at a time", backend.ErrInvalid, len(opens), maxRenewal)
	}
	var held []backend.Open
	stalls := map[string][]backend.Stall{}
	err = m.db.View(ctx, func(tx store.Txn) error {
		updates, held = nil, held[:0]
		clear(stalls)
		for i, o := range opens {
			n, err := m.updateFor(ctx, tx, o)
			if err != nil {
				return fmt.Errorf("renew %s: %w", o.Volume, err)
			}
			if n.Mark != o.Mark {
				n.Open = i
				updates = append(updates, n)
			}
			if !n.Lost && !o.Follows {
				held = append(held, o)
			}
			if len(o.Stalls) == 0 || n.Lost || o.Follows || m.servesSnapshot(o.Volume) {
				continue
			}
			v, err := store.GetVolume(tx, o.Volume)
			if err != nil {
				return fmt.Errorf("renew %s: %w", o.Volume, err)
			}
			if v.Lease != nil && v.Epoch == o.Epoch {
				stalls[v.Lease.Owner()] = append(stalls[v.Lease.Owner()], o.Stalls...)
			}
		}
		return nil
	})
	for _, o := range held {
		m.renewals.renew(o)
		m.owners.hear(o, connectionOf(ctx))
	}
	for owner, of := range stalls {
		m.Cluster.Stalled(owner, of)
	}
	return updates, err
}

// updateFor returns the state of an open, with a mark that changes whenever that state does. The mark is a hash of the
// stored volume, so an unchanged volume need not be decoded. The mark of a deleted volume is 1.
//
// Whether the owner is alive is not stored. So for an open that follows the volume, the lowest bit of the mark says
// whether the volume is free, and two other bits vary with the presence of the owner.
func (m *MDS) updateFor(ctx context.Context, tx store.Txn, o backend.Open) (backend.VolumeUpdate, error) {
	if m.servesSnapshot(o.Volume) {
		return updateForSnapshot(tx, o)
	}
	n := backend.VolumeUpdate{Volume: backend.VolumeInfo{ID: o.Volume}, Lost: true, Mark: 1}
	hash, err := store.HashVolume(tx, o.Volume)
	if err == nil && hash == 0 && !o.Follows {
		n.Resume, err = isNewerVolume(tx, o.Volume)
	}
	if err != nil || hash == 0 {
		return n, err
	}
	n.Mark = hash&^1 | 2
	if n.Mark == o.Mark && !o.Follows {
		n.Lost = false // if it is lost, an earlier answer has said so
		return n, nil
	}
	v, err := store.GetVolume(tx, o.Volume)
	if err != nil {
		return n, err
	}
	n.Volume = v.Info()
	n.Resume = !o.Follows && v.Resumable(o.Epoch)
	n.Lost = n.Resume || v.Epoch != o.Epoch || v.Lease == nil && !o.Follows
	if o.Follows && v.State == backend.VolumeActive && (v.Lease == nil || !m.renewals.alive(v)) {
		n.Free, n.Mark = true, n.Mark|1
	} else if o.Follows && o.Multipath && v.Lease != nil {
		n.Presence = m.presenceOf(ctx, v, o)
		n.Mark ^= uint64(n.Presence) << 2
	}
	return n, nil
}
