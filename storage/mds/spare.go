package mds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// A gateway that only reads knows nothing of a move, and must not get stale data from the old chunks of a segment. So
// these are fenced before anybody may change the new ones. From the switch until then, they are stored as the volume's
// spare, so that the next open can complete the fence if the owner dies. In metadata of version 0.4.0, the spare may
// also be an unfinished copy of the segment.

// chunkFences is what moves need of Options.Chunks. remote.Chunks has it.
type chunkFences interface {
	Step(ctx context.Context, copyset backend.CopysetID, step backend.SnapshotStep) error
	Adopt(ctx context.Context, copyset backend.CopysetID, snapshot backend.VolumeID, serial *uint64) (has bool, now uint64, err error)
	FenceChunks(ctx context.Context, copyset backend.CopysetID, chunks []backend.ChunkID) error
	FindFenced(ctx context.Context, copyset backend.CopysetID, chunks []backend.ChunkID) ([]backend.ChunkID, error)
}

func (m *mover) spareOf(ctx context.Context, id backend.VolumeID) (store.Spare, error) {
	return store.Read(ctx, m.db, func(tx store.Txn) (store.Spare, error) { return store.GetSpare(tx, id) })
}

func isFilling(spare store.Spare, s backend.Segment) bool {
	return spare.State == store.SpareFilling && spare.Index == s.Index && slices.Equal(spare.Chunks, s.Chunks)
}

func checkNoSpare(tx store.Txn, id backend.VolumeID) error {
	spare, err := store.GetSpare(tx, id)
	if err == nil && spare.State != store.NoSpare {
		err = fmt.Errorf("%w: segment %d is being copied", backend.ErrConflict, spare.Index)
	}
	return err
}

func anyVolume(*store.Volume) error { return nil }

// freeSpare fences and deletes the spare chunks of a volume, unless allowed returns an error.
func (m *mover) freeSpare(ctx context.Context, id backend.VolumeID, allowed func(*store.Volume) error) error {
	spare, err := m.spareOf(ctx, id)
	if err != nil || spare.State == store.NoSpare {
		return err
	}
	err = m.changeMoving(ctx, id, func(tx store.Txn, v *store.Volume) (err error) {
		if err := allowed(v); err != nil {
			return err
		}
		if spare, err = store.GetSpare(tx, id); err != nil || spare.State != store.SpareFilling {
			return err
		}
		spare.State = store.SpareAbandoned // from now on, no switch accepts these chunks
		return store.PutSpare(tx, id, spare)
	})
	if err != nil || spare.State == store.NoSpare {
		return err
	}
	if err := m.free(ctx, id, spare.Chunks); err != nil {
		return err
	}
	return m.db.Update(ctx, func(tx store.Txn) error {
		if now, err := store.GetSpare(tx, id); err != nil || !slices.Equal(now.Chunks, spare.Chunks) {
			return err
		}
		return errors.Join(subtractChunks(tx, countByCopyset(spare.Chunks)), store.PutSpare(tx, id, store.Spare{}))
	})
}

func countByCopyset(chunks []backend.ChunkRef) map[backend.CopysetID]int64 {
	counts := map[backend.CopysetID]int64{}
	for _, c := range chunks {
		counts[c.Copyset]++
	}
	return counts
}

// fence makes the chunks of a segment refuse all IO. The first chunk goes first, so that it can stand for the segment
// after a restore of the metadata.
func (m *mover) fence(ctx context.Context, chunks []backend.ChunkRef) error {
	return m.fenceInTurn(ctx, chunks[:1], chunks[1:])
}

func (m *mover) fenceInTurn(ctx context.Context, rounds ...[]backend.ChunkRef) error {
	ctx, cancel := context.WithTimeout(ctx, m.timeout)
	defer cancel()
	for _, round := range rounds {
		err := eachCopyset(m.cluster.Remaining(round), func(copyset backend.CopysetID, ids []backend.ChunkID) error {
			return m.fences.FenceChunks(ctx, copyset, ids)
		})
		if err != nil {
			return fmt.Errorf("%w: fence the chunks that a move has left: %v", backend.ErrUnreachable, err)
		}
	}
	return nil
}

// eachCopyset calls do concurrently for the chunks of each copyset.
func eachCopyset(chunks []backend.ChunkRef, do func(backend.CopysetID, []backend.ChunkID) error) error {
	groups := map[backend.CopysetID][]backend.ChunkID{}
	for _, c := range chunks {
		groups[c.Copyset] = append(groups[c.Copyset], c.ID)
	}
	var calls errgroup.Group
	calls.SetLimit(stepsAtOnce)
	for copyset, ids := range groups {
		calls.Go(func() error { return do(copyset, ids) })
	}
	return calls.Wait()
}

// fenceReplaced fences the old chunks of the segments that were just switched, if a volume has such chunks.
func (m *mover) fenceReplaced(ctx context.Context, id backend.VolumeID) error {
	if m.fences == nil {
		return nil
	}
	spare, err := m.spareOf(ctx, id)
	if err != nil || spare.State != store.SpareReplaced {
		return err
	}
	now, err := store.Read(ctx, m.db, func(tx store.Txn) ([]backend.ChunkRef, error) {
		return store.GetSegment(tx, store.SegmentID{Volume: id, Index: spare.Index})
	})
	if err != nil {
		return err
	} else if now == nil {
		return m.fence(ctx, spare.Chunks)
	}
	var firsts, others []backend.ChunkRef
	for old := range slices.Chunk(spare.Chunks, len(now)) {
		firsts = append(firsts, old[0])
		others = append(others, old[1:]...)
	}
	return m.fenceInTurn(ctx, append(spare.Marks, switchMark(spare.Chunks[0], now[0])), firsts, others)
}

// clearSpare fences the spare chunks of a volume, if it has any, and frees them or turns them into waste.
func (m *mover) clearSpare(ctx context.Context, id backend.VolumeID) error {
	spare, err := m.spareOf(ctx, id)
	if err != nil || spare.State != store.SpareReplaced {
		return cmp.Or(err, m.freeSpare(ctx, id, anyVolume))
	} else if err := m.fenceReplaced(ctx, id); err != nil {
		return err
	}
	return m.changeMoving(ctx, id, func(tx store.Txn, _ *store.Volume) error {
		if now, err := store.GetSpare(tx, id); err != nil || !slices.Equal(now.Chunks, spare.Chunks) {
			return err
		}
		return errors.Join(store.PutWaste(tx, store.Waste{Volume: id, Chunks: spare.Chunks}), store.PutSpare(tx, id, store.Spare{}))
	})
}
