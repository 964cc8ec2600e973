package copyset

import (
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// The id of a chunk is taken if a server has a file of another volume under it. That can only be if the
// MDS has given out the id twice, after it went back in time. The file stays as it is, so reads and
// changes of the new chunk are refused.

// nobody owns the file that keeps an id taken where the other volume has none.
const nobody = ^backend.VolumeID(0)

// refuseForeign takes the effect from a change of a chunk whose id is taken.
func (r *reclaimer) refuseForeign(op *backend.Op, err error) {
	if _, known := r.foreign[op.Chunk.ID]; !known {
		r.foreign[op.Chunk.ID] = struct{}{}
		r.slog.Error("a chunk cannot be stored: its id is taken", "chunk", op.Chunk.ID, "volume", op.Volume, "err", err)
	}
	op.Len, op.Data = 0, nil
}

// takeID makes a new replica refuse a chunk as all others do: else it would have changes that they lack.
func (n *installer) takeID(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID) error {
	n.slog.Error("a chunk is refused, as on the other replicas: its id is taken", "chunk", ref.ID, "volume", vol)
	if err := n.store.Delete(ctx, vol, []backend.ChunkRef{ref}); err != nil {
		return err
	}
	w := blockWriter{space: n.space, ref: ref, vol: nobody}
	return errors.Join(w.put(Block{Data: make([]byte, BlockBytes)}), w.flush())
}

// asTaken tells another replica that the id of a chunk is taken here.
func asTaken(err error) error {
	if errors.Is(err, backend.ErrInvalid) {
		return fmt.Errorf("%w: %v", backend.ErrExists, err)
	}
	return err
}
