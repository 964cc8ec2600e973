package copyset

import (
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
)

// fencesAtOnce bounds the raft entries of FenceChunks that are in flight.
const fencesAtOnce = 64

// FenceChunks makes some chunks refuse all IO permanently, whether they exist or not. Only the leader serves it.
// together lets the chunks share raft entries, which a replica of release 0.5.0 cannot read.
func (r *Replica) FenceChunks(ctx context.Context, chunks []backend.ChunkID, together bool) error {
	var due []backend.ChunkID
	for i, id := range chunks {
		// The first entry also shows that this replica leads: a follower may have applied what the leader has not.
		if i == 0 || !r.state.IsFenced(id) {
			due = append(due, id)
		}
	}
	var entries errgroup.Group
	entries.SetLimit(fencesAtOnce)
	if together && len(due) > 1 {
		for page := range slices.Chunk(due, state.MaxFencedChunks) {
			entries.Go(func() error {
				return r.prop.commit(ctx, state.KindFenceChunks, len(page), state.EncodeChunkFences(page))
			})
		}
		return entries.Wait()
	}
	for _, id := range due {
		entries.Go(func() error { return r.prop.commit(ctx, state.KindFence, 0, state.EncodeChunkFence(id)) })
	}
	return entries.Wait()
}

// FindFenced returns which of the given chunks are fenced. Only the leader serves it.
func (r *Replica) FindFenced(ctx context.Context, chunks []backend.ChunkID) ([]backend.ChunkID, error) {
	if err := r.prop.commit(ctx, state.KindBarrier, 0, state.NewCommand(0)); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(chunks), func(id backend.ChunkID) bool { return !r.state.IsFenced(id) }), nil
}
