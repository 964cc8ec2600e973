package state

import (
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// When a segment has moved to another pool, its old chunks are fenced before they are deleted. Otherwise a reader with
// an outdated list of segments would get old data, and later zeros. Fenced chunks are stored in the set of deleted
// volumes, under ids with the highest bit set, which no volume and no snapshot has.

func fenceID(chunk backend.ChunkID) backend.VolumeID { return 1<<63 | backend.VolumeID(chunk) }

// EncodeChunkFence returns the command of KindFence that fences a chunk.
func EncodeChunkFence(chunk backend.ChunkID) []byte { return EncodeFence(fenceID(chunk), DeletedEpoch) }

// MaxFencedChunks bounds the chunks of a command of KindFenceChunks.
const MaxFencedChunks = 4096

// EncodeChunkFences returns a command of KindFenceChunks. Its body is count times chunk id u64.
func EncodeChunkFences(chunks []backend.ChunkID) []byte {
	data := NewCommand(8 * len(chunks))
	for _, id := range chunks {
		data = le.AppendUint64(data, uint64(id))
	}
	return data
}

// fenced returns the i-th chunk of a command of KindFenceChunks.
func (c *Command) fenced(i int) backend.ChunkID { return backend.ChunkID(le.Uint64(c.Body[8*i:])) }

// IsFenced says whether a chunk refuses all IO.
func (m *Machine) IsFenced(chunk backend.ChunkID) bool {
	m.Volumes.mu.RLock()
	defer m.Volumes.mu.RUnlock()
	return m.Volumes.deleted.has(fenceID(chunk))
}

// CheckFence returns the error of an operation on a fenced chunk, and nil for any other.
//
// A read gets ErrStaleEpoch, after which a gateway in standby fetches the segments again. A change gets an error that
// leaves the volume open, because it may be meant for a copy that the MDS has abandoned. An operation without a length
// only tests its epoch.
func (m *Machine) CheckFence(op *backend.Op) error {
	if op.Len == 0 || !m.IsFenced(op.Chunk.ID) {
		return nil
	}
	kind := backend.ErrStaleEpoch
	if op.Kind.Changes() {
		kind = backend.ErrInvalid
	}
	return fmt.Errorf("%w: %v of %v was replaced in a move between pools", kind, op.Chunk.ID, op.Volume)
}
