package mds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// ChunkKeeper is what a restore needs of the chunkservers: see remote.Chunks.
type ChunkKeeper interface {
	List(ctx context.Context, copyset backend.CopysetID, after, upTo backend.ChunkID) ([]backend.OwnedChunk, error)
	FindDeleted(ctx context.Context, copyset backend.CopysetID, ids []backend.VolumeID) ([]backend.VolumeID, error)
	Usage(ctx context.Context, chunks []backend.ChunkRef) (int64, error)
	DeleteBefore(ctx context.Context, volume backend.VolumeID, epoch backend.Epoch, chunks []backend.ChunkRef) error
}

// Restore reports whether the metadata were restored, and how the chunkservers differ from them. If there is no restore
// to accept, only Held may be set.
func (m *MDS) Restore(ctx context.Context) (answer backend.Restore, err error) {
	r, err := store.Read(ctx, m.db, store.GetRestored)
	if err == nil {
		answer.Held, err = m.heldVolumes(ctx)
	}
	if err != nil || r == nil {
		return answer, err
	}
	answer.At = time.Unix(0, r.At).UTC()
	if r.BackupAt != 0 {
		answer.BackupAt = time.Unix(0, r.BackupAt).UTC()
	}
	inv, err := m.takeInventory(ctx, r)
	if err != nil {
		return answer, err
	}
	for _, a := range inv.inOrder() {
		answer.Obsolete = append(answer.Obsolete, a.obsolete()...)
		if !a.needsOperator() {
			continue
		}
		bytes, err := m.chunks.Usage(ctx, a.unplaced)
		if err != nil {
			return answer, fmt.Errorf("size of what is newer: %w", err)
		}
		if len(a.unplaced) > 0 {
			answer.Newer = append(answer.Newer, backend.NewerChunks{Volume: a.id, Name: a.name(), Chunks: len(a.unplaced), Bytes: bytes})
		}
		answer.Kept = append(answer.Kept, backend.KeptData{Volume: a.id, Name: a.name(), Bytes: bytes, Snapshots: len(a.newerSnapshots), Lost: a.isLost()})
	}
	return answer, nil
}

// ResumeWithin is how long after the start of an MDS AcceptRestore waits for gateways to resume their opens.
const ResumeWithin = 15 * time.Second

// AcceptRestore frees what provably nobody needs, and corrects the records of what was deleted after the backup. It
// returns ErrBusy while backend.Restore.Kept lists anything, since only a restore that is not accepted can be undone.
// Otherwise it ends the restore, so that purges, snapshots and moves work again. It may be repeated.
func (m *MDS) AcceptRestore(ctx context.Context) error { return m.AcceptRestoreGivingUp(ctx, nil) }

// AcceptRestoreGivingUp is AcceptRestore, but first destroys what is kept for some volumes. That is done even if
// it returns ErrBusy for other volumes.
func (m *MDS) AcceptRestoreGivingUp(ctx context.Context, volumes []backend.VolumeID) error {
	if r, err := store.Read(ctx, m.db, store.GetRestored); err != nil || r == nil {
		return err
	}
	if !waits.Sleep(ctx, time.Until(m.resumeBy)) { // Gateways and newer chunkservers may not have found this MDS yet.
		return ctx.Err()
	}
	return m.withInventoryLock(ctx, func() error {
		m.recent = recentInventory{}
		r, err := store.Read(ctx, m.db, store.GetRestored)
		if err != nil || r == nil {
			return err
		}
		return m.accept(ctx, r, volumes)
	})
}

// accept does the work of AcceptRestoreGivingUp. It takes a new inventory after each step that may have outdated the
// last one.
func (m *MDS) accept(ctx context.Context, r *store.Restored, named []backend.VolumeID) error {
	var freed []*account
	inv, err := m.takeInventory(ctx, r)
	if err != nil {
		return err
	}
	if err := m.markIncomplete(ctx, inv); err != nil {
		return err
	}
	for _, step := range []func(context.Context, *account) error{m.endResumption, m.giveUp} {
		chosen := inv.givenUp(r, named)
		if len(chosen) == 0 {
			break
		}
		for _, a := range chosen {
			if err := step(ctx, a); err != nil {
				return err
			}
		}
		freed = chosen
		if inv, err = m.takeInventory(ctx, r); err != nil {
			return err
		}
	}
	// Clones go before their sources, so that after an interruption the sources still show what is left to do.
	for _, a := range slices.Backward(inv.inOrder()) {
		if err := m.settleProven(ctx, a); err != nil {
			return err
		}
	}
	if err := inv.checkNothingKept(freed); err != nil {
		return err
	}
	return m.endRestore(ctx, inv)
}

// checkNothingKept returns ErrBusy with the volumes that an operator must decide on. It also names those that were
// just freed, so that nobody takes the refusal to mean that nothing has happened.
func (inv *inventory) checkNothingKept(freed []*account) error {
	kept, done := slices.DeleteFunc(inv.inOrder(), func(a *account) bool { return !a.needsOperator() }), ""
	if len(kept) == 0 {
		return nil
	} else if len(freed) > 0 {
		done = fmt.Sprintf("what was kept of %.500s is now freed for good, but ", namesOf(freed))
	}
	return fmt.Errorf("%w: %sthe restore is not accepted, because the metadata cannot account for data of these volumes, which is kept: %.500s. "+
		"To get it back, stop all MDS and use `curve-nbd mds rebuild --before-restore`, or a newer backup; to do without it, add `--give-up VOLUME` for each",
		backend.ErrBusy, done, namesOf(kept))
}

func namesOf(accounts []*account) string {
	var names []string
	for _, a := range accounts {
		names = append(names, cmp.Or(a.name(), fmt.Sprint(uint64(a.id))))
	}
	return strings.Join(names, ", ")
}

// endRestore accepts a restore whose inventory shows nothing that is kept.
func (m *MDS) endRestore(ctx context.Context, inv *inventory) error {
	for _, a := range inv.inOrder() {
		v := a.volume
		if v != nil && v.MovingFrom != "" { // its copies may have been filled further, or deleted, after the backup
			if err := m.mover.discardCopies(ctx, a.id, anyVolume); err != nil {
				return err
			}
		}
		if v != nil && v.Mirror.ID != "" {
			if err := m.reviewMirror(ctx, a.id, 0); err != nil {
				return err
			}
		}
		if v == nil || !v.Partial && v.State == backend.VolumeActive && a.standing == (store.Standing{Volume: a.id}) && a.newestVersion < max(v.Version, 1) {
			continue
		}
		err := m.changeAccounted(ctx, a, func(tx store.Txn, v *store.Volume) error {
			return errors.Join(abandonUpTo(tx, v, a.newestVersion), m.clearMarks(tx, v))
		})
		if err == nil && v.State == backend.VolumeRecycled { // An MDS of an older release holds no volumes.
			err = m.db.Update(ctx, func(tx store.Txn) error { return m.recycleAnew(tx, a.id) })
		}
		if err != nil {
			return err
		}
	}
	if err := m.db.Update(ctx, func(tx store.Txn) error { return store.PutRestored(tx, nil) }); err != nil {
		return err
	}
	waits.Wake(m.mover.wasted)
	m.WakePurger()
	m.wakeReaper()
	return nil
}

// clearMarks turns a volume's unallocated segments into holes again, unless it has lost data. The caller stores v.
func (m *MDS) clearMarks(tx store.Txn, v *store.Volume) error {
	return errors.Join(m.noteIncomplete(tx, v.ID, false), store.ChangeStanding(tx, v.ID, func(s *store.Standing) {
		v.Partial, s.Resumed = s.Lost, false
	}))
}
