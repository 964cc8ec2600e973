package copyset

import (
	"context"

	"github.com/opencurve/curve-nbd/backend"
)

// Unlayered says whether Changes would return a single hole because the chunk has no layers. It makes the same
// checks, but for one block instead of all. Only the leader serves it.
func (r *Replica) Unlayered(ctx context.Context, view backend.VolumeID, since uint32, chunk backend.ChunkRef) (bool, error) {
	unlayered := false
	_, err := r.reads.checkedExtents(ctx, backend.Op{Volume: view, Chunk: chunk, Len: BlockBytes}, nil,
		func(_ context.Context, op *backend.Op, dst []backend.Extent) ([]backend.Extent, error) {
			unlayered = len(r.state.Layers.Shown(chunk.ID)) == 0
			return r.reads.changes(op, since, dst)
		})
	return unlayered && err == nil, err
}
