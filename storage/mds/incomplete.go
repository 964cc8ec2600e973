package mds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// A segment that the metadata lack normally reads as zeros, or from the source of a clone. After a restore that may be
// wrong, so a volume is compared with the copysets before its first open. If they differ, the volume is marked as
// partial: its gateway then asks the MDS about each unallocated segment, and gets an error. The same comparison runs in
// the background, so that volumes which nobody opens are reported as problems too.
//
// If an operator gives up the newer segments, they become holes again, as they were at the backup. A volume that has
// lost data stays partial for good, because it never had zeros there. It gets no snapshots and no rollbacks, and so no
// clones or backups.

const (
	// watchRestoreEvery is the shortest pause between two inventories in the background, and inventoryTimeout bounds one.
	watchRestoreEvery = 3 * time.Second
	inventoryTimeout  = 5 * time.Minute
	// inventoryRest keeps inventories from occupying a large cluster: one is reused for this many times as long as it
	// took.
	inventoryRest = 10
	// registerWithin is how long a new MDS waits for chunkservers that are newer than the backup, before it takes an
	// inventory without them.
	registerWithin = 3 * time.Second
)

// recentInventory is shared by the opens that follow a restore, which may be thousands.
type recentInventory struct {
	*inventory
	restoredAt int64
	until      time.Time
}

// sharedInventory returns an inventory that may have been taken a moment ago.
func (m *MDS) sharedInventory(ctx context.Context, r *store.Restored) (*inventory, error) {
	if !waits.Sleep(ctx, time.Until(m.resumeBy.Add(registerWithin-ResumeWithin))) {
		return nil, ctx.Err()
	}
	var inv *inventory
	err := m.withInventoryLock(ctx, func() (err error) {
		began := time.Now()
		inv = m.recent.inventory
		if m.recent.restoredAt == r.At && began.Before(m.recent.until) {
			return nil
		}
		if now, err := store.Read(ctx, m.db, store.GetRestored); err != nil || now == nil { // It was accepted meanwhile.
			inv = nil
			return err
		}
		if inv, err = m.takeInventory(ctx, r); err != nil {
			return err
		}
		m.recent = recentInventory{inv, r.At, time.Now().Add(inventoryRest * time.Since(began))}
		return m.markIncomplete(ctx, inv)
	})
	return inv, err
}

// withInventoryLock runs work under inventoryTurn. work takes an inventory and acts on it, so older findings are never stored
// after newer ones.
func (m *MDS) withInventoryLock(ctx context.Context, work func() error) error {
	if !m.inventoryTurn.Acquire(ctx) {
		return ctx.Err()
	}
	defer m.inventoryTurn.Unlock()
	return work()
}

// watchRestore keeps the marks of incomplete volumes current while a restore is not accepted.
func (m *MDS) watchRestore() {
	for waits.Sleep(m.background, watchRestoreEvery) {
		ctx, cancel := context.WithTimeout(m.background, inventoryTimeout)
		r, err := store.Read(ctx, m.db, store.GetRestored)
		if r != nil {
			_, err = m.sharedInventory(ctx, r)
		}
		cancel()
		if err != nil {
			m.log.Debug("restored metadata cannot be compared with the copysets yet", "err", err)
		}
	}
}

// markIncomplete stores which volumes cannot answer all reads. If an owner resumes later, its volume's marks are
// cleared.
func (m *MDS) markIncomplete(ctx context.Context, inv *inventory) error {
	for _, a := range inv.inOrder() {
		if a.volume == nil || a.isIncomplete() != a.standing.IncompleteSince.IsZero() && (a.volume.Partial || !a.isPartial()) {
			continue
		}
		err := m.changeAccounted(ctx, a, func(tx store.Txn, v *store.Volume) error {
			if now, err := store.GetStanding(tx, a.id); err != nil || now.Resumed != a.standing.Resumed {
				return err
			}
			v.Partial = v.Partial || a.isPartial()
			return m.noteIncomplete(tx, a.id, a.isIncomplete())
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// changeAccounted changes and stores the volume of an account. It does nothing if the metadata have no such volume.
func (m *MDS) changeAccounted(ctx context.Context, a *account, change func(store.Txn, *store.Volume) error) error {
	return m.db.Update(ctx, func(tx store.Txn) error {
		v, err := store.GetVolume(tx, a.id)
		if errors.Is(err, backend.ErrNotFound) {
			return nil
		} else if err != nil {
			return err
		}
		if err := change(tx, v); err != nil {
			return fmt.Errorf("correct the restored record of %q: %w", v.Name, err)
		}
		return store.PutVolume(tx, v)
	})
}

func (m *MDS) noteIncomplete(tx store.Txn, id backend.VolumeID, incomplete bool) error {
	return store.ChangeStanding(tx, id, func(s *store.Standing) {
		if incomplete || s.Lost {
			s.IncompleteSince = cmp.Or(s.IncompleteSince, m.now().UTC())
		} else {
			s.IncompleteSince = time.Time{}
		}
	})
}

// inventoryForOpen returns an inventory if this is the first open of a volume since a restore, and nil otherwise.
func (m *MDS) inventoryForOpen(ctx context.Context, name string) (*inventory, error) {
	r, err := store.Read(ctx, m.db, store.GetRestored)
	if err != nil || r == nil || m.chunks == nil {
		return nil, err
	}
	v, err := store.Read(ctx, m.db, func(tx store.Txn) (*store.Volume, error) { return findVolume(tx, name) })
	if err != nil || !v.Restored {
		return nil, err
	}
	return m.sharedInventory(ctx, r)
}

// admitRestored marks a volume with what an inventory has found, in the transaction that opens it. inv may be nil.
// The caller stores v.
func (m *MDS) admitRestored(tx store.Txn, v *store.Volume, inv *inventory) error {
	if inv == nil || !v.Restored {
		return nil
	}
	r, err := store.GetRestored(tx)
	a := inv.accounts[v.ID]
	switch {
	case err != nil || r == nil:
		return err
	case a == nil || a.volume == nil:
		return fmt.Errorf("%w: a gateway is still telling the restored metadata of it: try again", backend.ErrBusy)
	case a.purged, a.shrunk:
		return fmt.Errorf("%w: it was purged after the backup of the metadata: `curve-nbd mds accept-restore --yes` takes it off the list", backend.ErrNotFound)
	case !a.isPartial():
		return nil
	case r.BackupAt == 0:
		// An operator who restores a backup has chosen to continue with it. Here the MDS has found itself on an old
		// copy that nobody has chosen, so the open is refused.
		return errPartial
	case a.stranded: // The owner of its source may still hand the segments back.
		return errPartial
	case a.isLost():
		return m.markLost(tx, v, a)
	}
	v.Partial = true
	return m.noteIncomplete(tx, v.ID, true)
}

// markLost removes from a volume the segments and the source that are gone, and makes it partial for good. Reads of
// those parts then fail with one clear error, and the rest can be copied out. The caller stores v.
func (m *MDS) markLost(tx store.Txn, v *store.Volume, a *account) error {
	for _, index := range a.fenced {
		at := store.SegmentID{Volume: v.ID, Index: index}
		chunks, err := store.GetSegment(tx, at)
		if chunks != nil && chunks[0] == a.firstChunks[index] {
			err = dropSegment(tx, at, chunks)
		}
		if err != nil {
			return err
		}
	}
	if a.orphaned {
		if err := detach(tx, v); err != nil {
			return err
		}
	}
	v.Partial = true
	return errors.Join(store.ChangeStanding(tx, v.ID, func(s *store.Standing) { s.Lost, s.Resumed = true, false }), m.noteIncomplete(tx, v.ID, true))
}

// dropSegment takes a segment with its present chunks out of restored metadata. The snapshots that had the segment
// would show zeros in its place, so they become unfinished: nobody can read them, and they are freed only if no copyset
// keeps them, or if an operator gives them up.
func dropSegment(tx store.Txn, at store.SegmentID, chunks []backend.ChunkRef) error {
	born, err := store.Birth(tx, at, chunks)
	if err != nil {
		return err
	}
	snapshots, err := store.SnapshotsOf(tx, at.Volume)
	for i := 0; i < len(snapshots) && err == nil; i++ {
		if s := &snapshots[i]; s.Ready() && born <= s.LastChunk {
			s.Creating = true
			err = store.PutSnapshot(tx, s)
		}
	}
	return errors.Join(err, subtractChunks(tx, countByCopyset(chunks)), store.DeleteSegment(tx, at))
}

var (
	errPartial = fmt.Errorf("%w: the metadata are those of an older copy, and do not know where in the volume something was written since. "+
		"To get newer metadata back, stop all MDS and use `curve-nbd mds rebuild --before-restore`; to do without what is newer, see `curve-nbd mds accept-restore`",
		backend.ErrIO)
	errLost = fmt.Errorf("%w: a restore of the metadata has lost parts of the volume: copy out what can be read, or restore a backup of it, and remove it", backend.ErrIO)
)

// checkPartial returns an error if a segment that a volume lacks may hold data, because the metadata were restored.
func checkPartial(tx store.Txn, v *store.Volume) error {
	if !v.Partial {
		return nil
	}
	if r, err := store.GetRestored(tx); err != nil || r != nil {
		return cmp.Or(err, errPartial)
	}
	if s, err := store.GetStanding(tx, v.ID); err != nil || s.Lost {
		return cmp.Or(err, errLost)
	}
	return nil
}
