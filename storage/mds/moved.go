package mds

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// Restored metadata may list segments that have moved to another pool since. The copysets remember which, because the old
// chunks stay fenced. The new chunks come from a gateway that still has the volume open, or from the recorded copy.

// findFenced returns the set of those chunks that are fenced.
func (m *mover) findFenced(ctx context.Context, chunks []backend.ChunkRef) (map[backend.ChunkID]bool, error) {
	if m.fences == nil {
		return nil, nil
	}
	var mu sync.Mutex // guards fenced
	fenced := map[backend.ChunkID]bool{}
	return fenced, eachCopyset(m.cluster.Remaining(chunks), func(copyset backend.CopysetID, ids []backend.ChunkID) error {
		found, err := m.fences.FindFenced(ctx, copyset, ids)
		mu.Lock()
		defer mu.Unlock()
		for _, id := range found {
			fenced[id] = true
		}
		return err
	})
}

// wasSwitchedBeforeRestore reports whether restored metadata lack the switch of a segment.
func (m *mover) wasSwitchedBeforeRestore(ctx context.Context, at store.SegmentID) (bool, error) {
	chunks, err := store.Read(ctx, m.db, func(tx store.Txn) ([]backend.ChunkRef, error) {
		if restored, err := store.GetRestored(tx); restored == nil {
			return nil, err
		}
		return store.GetSegment(tx, at)
	})
	if chunks == nil {
		return false, err
	}
	fenced, err := m.findFenced(ctx, chunks[:1])
	return len(fenced) > 0, err
}

// keepMovedSegment stores a segment that the volume's owner reports, unless the stored one is newer. Chunk ids only
// grow, so they show which is newer.
func keepMovedSegment(tx store.Txn, v *store.Volume, s backend.Segment) error {
	at := store.SegmentID{Volume: v.ID, Index: s.Index}
	old, err := store.GetSegment(tx, at)
	spare, spareErr := store.GetSpare(tx, v.ID)
	c, copyErr := store.GetCopy(tx, at)
	err = errors.Join(err, spareErr, copyErr)
	switch {
	case err != nil:
		return err
	case old == nil || len(s.Chunks) == 0:
	case s.Chunks[0].ID < old[0].ID: // the owner still waits for the answer to its switch
		return nil
	case isFilling(spare, s), slices.Equal(c.Chunks, s.Chunks):
		return replaceSegments(tx, v.ID, s)
	case s.Chunks[0].ID > old[0].ID:
		return errors.Join(store.KeepBirth(tx, at, old), store.PutWaste(tx, store.Waste{Volume: v.ID, Chunks: old}), keepNewChunks(tx, v, s))
	}
	return keepSegment(tx, v, s)
}

// askForFences adds the fenced segments to an inventory, and moves the unplaced chunks that nobody can need to the
// garbage. If a segment switched to its recorded copy just after the backup, it repeats that switch.
func (m *mover) askForFences(ctx context.Context, inv *inventory) error {
	var asked []backend.ChunkRef
	for _, a := range inv.accounts {
		asked = append(asked, a.unplaced...)
		for _, first := range a.firstChunks {
			asked = append(asked, first)
		}
		if a.spare.State == store.SpareFilling {
			asked = append(asked, a.spare.Chunks[0])
		}
	}
	fenced, err := m.findFenced(ctx, asked)
	if err != nil {
		return fmt.Errorf("find the chunks that are fenced: %w", err)
	}
	for _, a := range inv.accounts {
		for index, first := range a.firstChunks {
			switch {
			case !fenced[first.ID]:
			case a.spare.State == store.SpareFilling && a.spare.Index == index && !fenced[a.spare.Chunks[0].ID]:
				err = errors.Join(err, m.db.Update(ctx, func(tx store.Txn) error { return keepMovedSegment(tx, a.volume, a.spare.Segment) }))
			default:
				if found, failure := m.repeatSwitch(ctx, a.volume, index, first); !found {
					a.fenced, err = append(a.fenced, index), errors.Join(err, failure)
				}
			}
		}
		a.garbage = slices.DeleteFunc(slices.Clone(a.unplaced), func(c backend.ChunkRef) bool { return !fenced[c.ID] })
		a.unplaced = slices.DeleteFunc(a.unplaced, func(c backend.ChunkRef) bool { return fenced[c.ID] })
		if m.isUnfinishedCopy(a) {
			a.garbage, a.unplaced = append(a.garbage, a.unplaced...), nil
		}
	}
	return err
}

// repeatSwitch gives a fenced segment its recorded copy, if that has replaced it and has not been replaced itself.
func (m *mover) repeatSwitch(ctx context.Context, v *store.Volume, index backend.SegmentIndex, old backend.ChunkRef) (bool, error) {
	c, err := store.Read(ctx, m.db, func(tx store.Txn) (store.Copy, error) {
		return store.GetCopy(tx, store.SegmentID{Volume: v.ID, Index: index})
	})
	if err != nil || c.Chunks == nil {
		return false, err
	}
	mark := switchMark(old, c.Chunks[0])
	if fenced, err := m.findFenced(ctx, []backend.ChunkRef{mark, c.Chunks[0]}); err != nil || !fenced[mark.ID] || fenced[c.Chunks[0].ID] {
		return false, err
	}
	if err = m.fenceReplaced(ctx, v.ID); err == nil { // the spare is about to be replaced
		err = m.db.Update(ctx, func(tx store.Txn) error { return keepMovedSegment(tx, v, c.Segment) })
	}
	return err == nil, err
}

// isUnfinishedCopy reports whether the unplaced chunks of a volume are copies that a move was filling.
// The owner proves it: it has handed back all segments, all of them can be read, and it says that the volume moves to
// the pool of those chunks.
func (m *mover) isUnfinishedCopy(a *account) bool {
	if len(a.unplaced) == 0 || !a.standing.Resumed || a.isIncomplete() || a.volume.MovingFrom == "" || len(a.newerSnapshots) > 0 {
		return false
	}
	return !slices.ContainsFunc(a.unplaced, func(c backend.ChunkRef) bool { return !m.cluster.IsIn(a.volume.Pool, []backend.ChunkRef{c}) })
}

// fenceIfPossible fences chunks, if the store has fences.
func (m *mover) fenceIfPossible(ctx context.Context, chunks []backend.ChunkRef) error {
	if m.fences == nil {
		return nil
	}
	return eachCopyset(chunks, func(copyset backend.CopysetID, ids []backend.ChunkID) error {
		return m.fences.FenceChunks(ctx, copyset, ids)
	})
}
