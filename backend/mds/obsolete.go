package mds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/mds/store"
)

// Restored metadata have volumes and snapshots that were deleted after the copy. The copysets remember which.
// A source is deleted only when no clone needs it, so its clones were flattened or purged before.

// recorded is a volume as the metadata have it.
type recorded struct {
	*store.Volume
	// snapshots are those that are ready.
	snapshots []store.Snapshot
	// oldest has, for each of its copysets, the first chunk of the oldest segment there.
	oldest map[backend.CopysetID]backend.ChunkID
	// firstChunks has the first chunk of each segment.
	firstChunks map[backend.SegmentIndex]backend.ChunkRef
	spare       store.Spare
}

// recordedVolumes returns all volumes by id, so a source comes before its clones.
func (m *MDS) recordedVolumes(ctx context.Context) (all []recorded, err error) {
	err = m.db.View(ctx, func(tx store.Txn) error {
		active, err := volumesUnder(tx, store.RootDirectory)
		if err != nil {
			return err
		}
		recycled, err := store.Recycled(tx)
		if err != nil {
			return err
		}
		all = nil
		for _, v := range append(active, recycled...) {
			snapshots, err := store.SnapshotsOf(tx, v.ID)
			if err != nil {
				return err
			}
			snapshots = slices.DeleteFunc(snapshots, func(s store.Snapshot) bool { return !s.Ready() })
			spare, err := store.GetSpare(tx, v.ID)
			if err != nil {
				return err
			}
			all = append(all, recorded{v, snapshots, map[backend.CopysetID]backend.ChunkID{}, map[backend.SegmentIndex]backend.ChunkRef{}, spare})
		}
		return nil
	})
	for i := 0; i < len(all) && err == nil; i++ {
		err = m.eachPage(ctx, all[i].ID, all[i].noteSegments)
	}
	slices.SortFunc(all, func(a, b recorded) int { return cmp.Compare(a.ID, b.ID) })
	return all, err
}

func (v recorded) noteSegments(page []backend.Segment) error {
	for _, s := range page {
		first := s.Chunks[0].ID
		v.firstChunks[s.Index] = s.Chunks[0]
		for _, c := range s.Chunks {
			v.oldest[c.Copyset] = min(cmp.Or(v.oldest[c.Copyset], first), first)
		}
	}
	return nil
}

// idsOn returns what a copyset can judge: the snapshots in which it took part, and the volume, which may have
// spread there after the copy.
func (v recorded) idsOn(copyset backend.CopysetID) []backend.VolumeID {
	ids := []backend.VolumeID{v.ID}
	for _, s := range v.snapshots {
		if oldest, there := v.oldest[copyset]; there && oldest <= s.LastChunk {
			ids = append(ids, v.ID.At(s.Version))
		}
	}
	return ids
}

// findDeleted returns the volumes and snapshots that any copyset has deleted.
func (m *MDS) findDeleted(ctx context.Context, volumes []recorded) (map[backend.VolumeID]bool, error) {
	copysets, err := m.Copysets(ctx)
	if err != nil {
		return nil, err
	}
	var mu sync.Mutex // guards deleted
	deleted := map[backend.VolumeID]bool{}
	var calls errgroup.Group
	calls.SetLimit(stepsAtOnce)
	for _, c := range copysets {
		calls.Go(func() error {
			var ids []backend.VolumeID
			for _, v := range volumes {
				ids = append(ids, v.idsOn(c.ID)...)
			}
			found, err := m.chunks.FindDeleted(ctx, c.ID, ids)
			if errors.Is(err, backend.ErrNotSupported) {
				err = fmt.Errorf("upgrade the chunkservers: %w", err)
			}
			if err != nil {
				return fmt.Errorf("find what was deleted on %v: %w", c.ID, err)
			}
			mu.Lock()
			defer mu.Unlock()
			for _, id := range found {
				deleted[id] = true
			}
			return nil
		})
	}
	return deleted, calls.Wait()
}

// findObsolete returns the records that refer to deleted data. A deleted volume stands for its snapshots.
func (m *MDS) findObsolete(ctx context.Context, all []newer) (found []backend.ObsoleteRecord, err error) {
	volumes, err := m.recordedVolumes(ctx)
	if err != nil {
		return nil, err
	}
	deleted, err := m.findDeleted(ctx, volumes)
	if err != nil {
		return nil, err
	}
	moved, err := m.mover.findMoved(ctx, volumes)
	if err != nil {
		return nil, err
	}
	note := func(of backend.VolumeInfo, fate backend.Fate) {
		found = append(found, backend.ObsoleteRecord{Volume: of.ID, Name: of.Name, Fate: fate})
	}
	for _, v := range volumes {
		orphan := deleted[v.Info().Source]
		// No copyset hears of the purge of a clone without chunks.
		purged := deleted[v.ID] || orphan && len(v.oldest) == 0 && newerOf(all, v.ID) == nil || moved[v.ID] && v.State != backend.VolumeActive
		switch {
		case v.State == store.VolumePurging:
		case purged:
			note(v.Info(), backend.FateDeleted)
		case moved[v.ID]:
			note(v.Info(), backend.FateMoved)
		case orphan:
			note(v.Info(), backend.FateFlattened)
		}
		for _, s := range v.snapshots {
			info := s.Info(v.Volume)
			deleted[info.ID] = deleted[info.ID] || purged || deleted[info.Source]
			if deleted[info.ID] && !purged && s.Named() {
				note(info, backend.FateDeleted)
			}
		}
	}
	return found, nil
}

// checkFlattened returns ErrBusy if newer chunks have data that is older than the copy, and nowhere else.
func checkFlattened(obsolete []backend.ObsoleteRecord, all []newer) error {
	var names []string
	for _, o := range obsolete {
		if n := newerOf(all, o.Volume); o.Fate == backend.FateFlattened && n != nil && n.known != nil && n.known.State == backend.VolumeActive {
			names = append(names, o.Name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	return fmt.Errorf("%w: nothing was freed: newer chunks have the only data of clones that were flattened after the copy: %.500s. "+
		"To keep it, stop all MDS and use `curve-nbd mds rebuild --before-restore`, or a newer backup; to give it up, `curve-nbd volume rm` them first",
		backend.ErrBusy, strings.Join(names, ", "))
}

// settleObsolete repeats what has happened after the copy. Clones come first: after an interruption, their
// sources still show what is left to do.
func (m *MDS) settleObsolete(ctx context.Context, obsolete []backend.ObsoleteRecord) error {
	for _, o := range slices.Backward(obsolete) {
		if err := m.db.Update(ctx, func(tx store.Txn) error { return m.settle(tx, o) }); err != nil {
			return fmt.Errorf("note that %q was %s: %w", o.Name, o.Fate, err)
		}
		m.log.Info("corrected a record of the restored metadata", "volume", o.Name, "was", string(o.Fate))
	}
	return nil
}

func (m *MDS) settle(tx store.Txn, o backend.ObsoleteRecord) error {
	if _, version := o.Volume.Split(); version != 0 {
		_, s, err := store.GetSnapshot(tx, o.Volume)
		if err != nil {
			return err
		}
		s.Hidden, s.Removed = s.Clones > 0, s.Clones == 0
		return store.PutSnapshot(tx, s)
	}
	v, err := store.GetVolume(tx, o.Volume)
	if err != nil {
		return err
	}
	if o.Fate == backend.FateFlattened {
		return detach(tx, v)
	}
	if v.State == backend.VolumeActive {
		v.RecycledAt = m.now().UnixNano()
		if err := errors.Join(unlink(tx, v.Name), store.PutRecycled(tx, v)); err != nil {
			return err
		}
	}
	v.State, v.Lease, v.Restored = store.VolumePurging, nil, false
	return store.PutVolume(tx, v)
}

// recycleAnew gives the volumes in the recycle bin their whole time again: they may have been recovered after the copy.
func (m *MDS) recycleAnew(ctx context.Context) error {
	volumes, err := m.recycled(ctx)
	for i := 0; i < len(volumes) && err == nil; i++ {
		err = m.db.Update(ctx, func(tx store.Txn) error {
			v, err := store.GetVolume(tx, volumes[i].ID)
			if err != nil || v.State != backend.VolumeRecycled {
				return err
			}
			if err := store.DeleteRecycled(tx, v); err != nil {
				return err
			}
			return errors.Join(m.recycle(tx, v), store.PutVolume(tx, v))
		})
	}
	return err
}
