package copyset

import (
	"context"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
)

// Claims tells a leader whether a chunk is what a client says. The log cannot know that before the chunk exists.
type Claims interface {
	// Guards says whether claims about a chunk need a Check. It does not wait.
	Guards(id backend.ChunkID) bool
	// Check returns backend.ErrDenied for a false claim. After other errors, the client may try again.
	Check(ctx context.Context, c backend.ChunkClaim) error
}

func (c *core) guards(id backend.ChunkID) bool {
	return c.opts.Claims != nil && c.opts.Claims.Guards(id)
}

// checkClaim asks whether a chunk of this copyset belongs to a volume, if the chunk is guarded.
func (c *core) checkClaim(ctx context.Context, volume backend.VolumeID, chunk backend.ChunkRef, ofCopy bool) error {
	if !c.guards(chunk.ID) {
		return nil
	}
	chunk.Copyset = c.opts.ID
	return c.opts.Claims.Check(ctx, backend.ChunkClaim{OwnedChunk: backend.OwnedChunk{ChunkRef: chunk, Volume: volume}, OfCopy: ofCopy})
}

// createsGuarded says whether a change may create a guarded chunk.
func (c *core) createsGuarded(op *backend.Op) bool {
	if !c.guards(op.Chunk.ID) || c.state.IsChunkOf(op) || c.state.IsFenced(op.Chunk.ID) {
		return false
	}
	return !state.FreesSpace(op) || op.Flags.Has(backend.FlagClone)
}
