package copyset

import (
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// The id of a chunk is "taken" if the server has a file of another volume under that id. That happens only if the MDS
// has assigned the id twice, after its metadata went back in time. The file is kept, so reads and changes of the new
// chunk are refused.

// placeholderVolume is the volume of a placeholder file, which keeps an id taken on a replica that lacks the other volume's file.
const placeholderVolume = ^backend.VolumeID(0)

// refuseForeign turns a change of a chunk whose id is taken into a no-op.
func (r *reclaimer) refuseForeign(op *backend.Op, err error) {
	if _, known := r.foreign[op.Chunk.ID]; !known {
		r.foreign[op.Chunk.ID] = struct{}{}
		r.slog.Error("a chunk cannot be stored: its id is taken", "chunk", op.Chunk.ID, "volume", op.Volume, "err", err)
	}
	op.Len, op.Data = 0, nil
}

// takeID makes a new replica refuse a chunk as all others do. Otherwise it would apply changes that they lack.
func (n *installer) takeID(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID) error {
	n.slog.Error("a chunk is refused, as on the other replicas: its id is taken", "chunk", ref.ID, "volume", vol)
	if err := n.store.Delete(ctx, vol, []backend.ChunkRef{ref}); err != nil {
		return err
	}
	w := blockWriter{space: n.space, ref: ref, vol: placeholderVolume}
	return errors.Join(w.put(Block{Data: make([]byte, BlockBytes)}), w.flush())
}

// asTaken converts the store's error for a taken id into backend.ErrExists, which another replica recognises.
func asTaken(err error) error {
	if errors.Is(err, backend.ErrInvalid) {
		return fmt.Errorf("%w: %v", backend.ErrExists, err)
	}
	return err
}
