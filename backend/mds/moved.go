package mds

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/internal/version"
	"github.com/opencurve/curve-nbd/backend/mds/internal/txn"
	"github.com/opencurve/curve-nbd/backend/mds/store"
)

// Restored metadata may list segments that have moved to another pool since. The copysets remember which, because the old
// chunks stay fenced. The new chunks come from a gateway that still has the volume open, or from the recorded spare.
// Without either, they must not be freed as newer data: they have the only copy of older data too.

// findFenced returns those of some chunks that a move has replaced.
func (m *mover) findFenced(ctx context.Context, chunks []backend.ChunkRef) (map[backend.ChunkID]bool, error) {
	if m.fences == nil {
		return nil, nil
	}
	var mu sync.Mutex // guards fenced
	fenced := map[backend.ChunkID]bool{}
	return fenced, eachCopyset(m.cluster.Remaining(chunks), func(copyset backend.CopysetID, ids []backend.ChunkID) error {
		found, err := m.fences.FindFenced(ctx, copyset, ids)
		if errors.Is(err, backend.ErrNotSupported) && m.cluster.ClusterVersion() < version.Pools.Since {
			return nil
		}
		mu.Lock()
		defer mu.Unlock()
		for _, id := range found {
			fenced[id] = true
		}
		return err
	})
}

// wasSwitchedBeforeRestore says whether restored metadata lack the switch of a segment.
func (m *mover) wasSwitchedBeforeRestore(ctx context.Context, at store.SegmentID) (bool, error) {
	chunks, err := txn.Read(ctx, m.db, func(tx store.Txn) ([]backend.ChunkRef, error) {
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

// keepMovedSegment stores a segment that the volume's owner knows, in place of an older one. Chunk ids only grow, so they
// tell which is older.
func keepMovedSegment(tx store.Txn, v *store.Volume, s backend.Segment) error {
	at := store.SegmentID{Volume: v.ID, Index: s.Index}
	old, err := store.GetSegment(tx, at)
	spare, spareErr := store.GetSpare(tx, v.ID)
	switch {
	case err != nil || spareErr != nil:
		return errors.Join(err, spareErr)
	case old == nil || len(s.Chunks) == 0:
	case s.Chunks[0].ID < old[0].ID: // the owner still waits for the answer to its switch
		return nil
	case isFilling(spare, s):
		return replaceSegment(tx, v.ID, s)
	case s.Chunks[0].ID > old[0].ID:
		if err := errors.Join(subtractChunks(tx, countByCopyset(old)), store.DeleteSegment(tx, at)); err != nil {
			return err
		}
	}
	return keepSegment(tx, v, s)
}

// findMoved returns the volumes with a segment whose new chunks the metadata do not know. It repeats a switch that they
// have just missed.
func (m *mover) findMoved(ctx context.Context, volumes []recorded) (map[backend.VolumeID]bool, error) {
	var asked []backend.ChunkRef
	for _, v := range volumes {
		for _, first := range v.firstChunks {
			asked = append(asked, first)
		}
		if v.spare.State == store.SpareFilling {
			asked = append(asked, v.spare.Chunks[0])
		}
	}
	fenced, err := m.findFenced(ctx, asked)
	if err != nil {
		return nil, fmt.Errorf("find what has moved to another pool: %w", err)
	}
	moved := map[backend.VolumeID]bool{}
	for _, v := range volumes {
		for index, first := range v.firstChunks {
			switch {
			case !fenced[first.ID]:
			case v.spare.State == store.SpareFilling && v.spare.Index == index && !fenced[v.spare.Chunks[0].ID]:
				err = errors.Join(err, m.db.Update(ctx, func(tx store.Txn) error { return keepMovedSegment(tx, v.Volume, v.spare.Segment) }))
			default:
				moved[v.ID] = true
			}
		}
	}
	return moved, err
}

// checkMoved returns ErrBusy if accepting a restore would free the only data of volumes that have moved.
func checkMoved(obsolete []backend.ObsoleteRecord) error {
	var names []string
	for _, o := range obsolete {
		if o.Fate == backend.FateMoved {
			names = append(names, o.Name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	return fmt.Errorf("%w: nothing was freed: newer chunks have the only data of volumes that moved to another pool after the copy: %.500s. "+
		"To keep it, stop all MDS and use `curve-nbd mds rebuild --before-restore`, or a newer backup; to give it up, `curve-nbd volume rm` them first",
		backend.ErrBusy, strings.Join(names, ", "))
}
