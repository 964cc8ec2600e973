package backend

// This file is the contract by which a gateway, the MDS and the copysets take a volume to another pool with its snapshots.
//
// Each segment gets a copy in the new pool. The gateway fills it one snapshot after the other, oldest first, and never
// copies what clients can still change. When the segment has not changed since the newest snapshot, the volume's owner has
// the MDS switch to the copy. docs/design/pools.md has the reasons.

import (
	"cmp"
	"context"
	"fmt"
)

// MovePlanner is the MDS's part. All calls may be repeated.
type MovePlanner interface {
	// AdvanceCopies returns the next steps for the copies of segments, which it allocates at the first call. All must
	// have the same Volume and Bulk. It answers for the first segments, and for at least one. A step is empty if its
	// segment needs no move.
	AdvanceCopies(ctx context.Context, all ...MoveAdvance) ([]MoveStep, error)
	// CutTransient makes a snapshot that users do not see, and that lasts while the move needs it.
	CutTransient(ctx context.Context, id VolumeID) error
	// SwitchCopies replaces segments by their copies. The caller owns the volume, is blocking the changes of the segments,
	// and has seen none since the Since of their last steps. It returns the outcomes of the first segments, and of at least
	// one. The old chunks of a segment that has switched refuse all IO. Those of a refused one stay in use. While the
	// outcome of a segment is unknown, as after an error, the owner must use neither its old nor its new chunks.
	SwitchCopies(ctx context.Context, id VolumeID, epoch Epoch, last ...MoveStep) (switched []bool, err error)
}

// MoveAdvance asks for a step.
type MoveAdvance struct {
	Volume VolumeID
	Index  SegmentIndex
	// Done is the Ticket of the step that was just carried out, or 0.
	Done uint64
	// Bulk ends the steps at the first transient snapshot, which is made if there is none. Otherwise they end at the newest one.
	Bulk bool
}

// MoveStep is the copy of what one snapshot has changed in one segment.
type MoveStep struct {
	From, To Segment
	// Since is the version of the newest snapshot that the copy has, and Next that of the one to copy. Either is 0 for none.
	Since, Next uint32
	// Ticket identifies the state of the copy, and is never used for another one. So a call that comes late has no effect.
	Ticket uint64
	// Batch is how many segments switch together about as quickly as one. An MDS of 0.5.0 leaves it 0.
	Batch int
}

// Grafter is the copysets' part, which the gateway calls to write a copy.
type Grafter interface {
	// Graft is durable when it returns. It returns ErrConflict if the copy was given up.
	Graft(ctx context.Context, g Graft) error
}

// Graft writes whole blocks of a chunk as a snapshot shows them. A snapshot never changes, so a Graft needs no epoch,
// and is correct however late or often it is applied.
type Graft struct {
	Snapshot VolumeID
	Chunk    ChunkRef
	Off, Len int64
	// Data is empty for a hole.
	Data []byte
}

// MaxGraftData bounds the data of a Graft.
const MaxGraftData = 256 << 10

// Check returns ErrInvalid for a malformed graft.
func (g Graft) Check() error {
	whole := g.Len > 0 && (g.Off|g.Len)%ChecksumBlock == 0 && (len(g.Data) == 0 || int64(len(g.Data)) == g.Len)
	if !whole || len(g.Data) > MaxGraftData || g.Chunk.ID > MaxLayeredChunk || !ValidChunkSize(g.Chunk.Size) {
		return fmt.Errorf("%w: graft of %d bytes with %d of data at %d of %v", ErrInvalid, g.Len, len(g.Data), g.Off, g.Chunk.ID)
	}
	return cmp.Or(CheckSnapshotID(g.Snapshot), g.Chunk.CheckRange(g.Off, g.Len))
}

// CheckSnapshotID returns ErrInvalid unless id is that of a snapshot.
func CheckSnapshotID(id VolumeID) error {
	if _, version := id.Split(); version == 0 || version >= MaxVersion {
		return fmt.Errorf("%w: %v is no snapshot", ErrInvalid, id)
	}
	return nil
}
