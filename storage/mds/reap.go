package mds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// On a cluster, the record of a snapshot that was removed or never finished stays until the reaper has told
// all copysets of the volume.

const (
	// reapRetry is the pause after a copyset could not be told. reapTimeout is how long the reaper waits for the
	// copysets of one volume.
	reapRetry   = 2 * time.Second
	reapTimeout = 10 * time.Second
	// reapWarnEvery is how many failures in a row make one line of the log.
	reapWarnEvery = 30
)

// DropSnapshot removes a snapshot, or only hides it while it has clones. It may be repeated. It returns ErrBusy while the
// snapshot is locked or, on a cluster, open. It returns ErrRollingBack for the last snapshot of a volume that is being
// rolled back.
func (m *MDS) DropSnapshot(ctx context.Context, id backend.VolumeID) error {
	if _, version := id.Split(); version == 0 {
		return fmt.Errorf("%w: write VOLUME@SNAPSHOT", backend.ErrInvalid)
	}
	defer m.wakeReaper()
	return m.db.Update(ctx, func(tx store.Txn) error {
		v, s, err := readySnapshot(tx, id)
		switch {
		case errors.Is(err, backend.ErrNotFound):
			return nil
		case err != nil:
			return err
		case m.checkUnlocked(s) != nil:
			return m.checkUnlocked(s)
		case m.renewals.readers.anyRecent(func(o openKey) bool { return o.volume == id }):
			return fmt.Errorf("remove snapshot %q: %w: a gateway has it open", s.Info(v).Name, backend.ErrBusy)
		}
		if v.RollingBack && s.Named() {
			if all, err := m.infosOfSnapshots(tx, v); err != nil || len(all) == 1 { // an interrupted rollback needs a snapshot to finish
				return fmt.Errorf("remove the last snapshot of %q: %w", v.Name, cmp.Or(err, backend.ErrRollingBack))
			}
		}
		if err := checkUnpinned(tx, v, s); err != nil {
			return err
		}
		s.Drop()
		return store.PutSnapshot(tx, s)
	})
}

// Reapable has a token when a snapshot may have been removed. It is for one machine, where the MDS has no
// reaper: see ForgetUnfinished.
func (m *MDS) Reapable() <-chan struct{} { return m.reaperWanted }

func (m *MDS) wakeReaper() {
	waits.Wake(m.reaperWanted)
}

func (m *MDS) runReaper() {
	for failures := 0; ; {
		var retry <-chan time.Time
		if err := m.reapAll(m.background); err != nil {
			retry = time.After(reapRetry)
			failures++
			if failures%reapWarnEvery == 0 {
				m.log.Warn("the space of removed snapshots is not free yet", "tries", failures, "err", err)
			}
		} else {
			failures = 0
		}
		select {
		case <-m.background.Done():
			return
		case <-m.reaperWanted:
		case <-retry:
		}
	}
}

// unreadySnapshots returns the snapshots that were removed or are not finished, by volume.
func (m *MDS) unreadySnapshots(ctx context.Context) (ids []backend.VolumeID, err error) {
	err = m.db.unready.review(ctx, m.db, func(tx store.Txn, v *store.Volume) (some bool, _ error) {
		all, err := store.SnapshotsOf(tx, v.ID)
		for _, s := range all {
			if !s.Ready() {
				ids, some = append(ids, v.ID.At(s.Version)), true
			}
		}
		return some, err
	})
	return ids, err
}

// reapAll goes on with the other volumes if one fails, and returns the last error.
func (m *MDS) reapAll(ctx context.Context) (failed error) {
	due, err := m.unreadySnapshots(ctx)
	if err != nil || len(due) == 0 {
		return err
	}
	if err := m.AwaitWitnesses(ctx); err != nil { // an old copy may take a finished snapshot for unfinished
		return err
	}
	for i, id := range due {
		due[i], _ = id.Split()
	}
	for _, id := range slices.Compact(due) {
		if err := m.reap(ctx, id); err != nil {
			failed = fmt.Errorf("%v: %w", id, err)
		}
	}
	return failed
}

func (m *MDS) reap(ctx context.Context, id backend.VolumeID) error {
	ctx, cancel := context.WithTimeout(ctx, reapTimeout)
	defer cancel()
	var all []store.Snapshot
	var v *store.Volume
	err := m.db.Update(ctx, func(tx store.Txn) (err error) {
		if v, err = store.GetVolume(tx, id); err != nil {
			return err
		}
		if _, busy := m.cutting.Load(id); busy {
			all, err = store.SnapshotsOf(tx, id)
		} else {
			all, err = abandonUnfinished(tx, id)
		}
		return errors.Join(err, checkAccepted(tx))
	})
	step, removed := keepStep(all)
	if err != nil || len(removed) == 0 {
		return err
	}
	if v.Origin != nil { // also after a flatten: without it, the copysets would move all its data
		step.Keep = append([]uint32{backend.CloneBase}, step.Keep...)
	}
	copysets, err := m.copysetsOf(ctx, []backend.VolumeID{id})
	if err != nil {
		return err
	}
	if err := m.sendSteps(ctx, []backend.SnapshotStep{step}, copysets); err != nil {
		return err
	}
	return m.ForgetSnapshots(ctx, removed)
}

// keepStep returns the step that deletes a volume's removed snapshots on a copyset, and their ids. The step is correct
// however late it arrives, because later snapshots have higher versions.
func keepStep(all []store.Snapshot) (step backend.SnapshotStep, removed []backend.VolumeID) {
	var keep []uint32
	for _, s := range all {
		if !s.Removed || s.Clones > 0 { // after a restore, a removed snapshot may still count clones
			keep = append(keep, s.Version)
			continue
		}
		removed = append(removed, s.Volume.At(s.Version))
		step = backend.SnapshotStep{Kind: backend.StepKeep, Volume: s.Volume, Version: s.Version, Keep: keep}
	}
	return step, removed
}

// abandonUnfinished marks the unfinished snapshots of a volume as removed, so that they are never finished. It returns
// all snapshots of the volume.
func abandonUnfinished(tx store.Txn, id backend.VolumeID) ([]store.Snapshot, error) {
	all, err := store.SnapshotsOf(tx, id)
	for i := 0; i < len(all) && err == nil; i++ {
		if s := &all[i]; s.Creating && !s.Removed {
			s.Removed = true
			err = store.PutSnapshot(tx, s)
		}
	}
	return all, err
}

// abandonUpTo makes the reaper remove the snapshots, up to a version, that are newer than the restored metadata. The
// caller stores v.
func abandonUpTo(tx store.Txn, v *store.Volume, version uint32) error {
	if version < max(v.Version, 1) {
		return nil
	}
	v.Version = version + 1
	return store.PutSnapshot(tx, &store.Snapshot{Volume: v.ID, Version: version, Name: "unknown", Size: v.Size, Removed: true})
}
