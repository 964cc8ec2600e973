package backend

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// MaxSnapshots is how many snapshots a volume can have at a time, apart from those that its mirror makes.
const MaxSnapshots = 256

// MaxStoredSnapshots includes those of a mirror.
const MaxStoredSnapshots = MaxSnapshots + 16

// VolumeSnapshot is the state of a VolumeInfo that describes a snapshot. Its Name is
// VOLUME@SNAPSHOT, and its ID one of VolumeID.At.
const VolumeSnapshot VolumeState = "snapshot"

// VolumeRollingBack is the state of an active volume during a rollback, when its contents are partly the old ones and
// partly those of a snapshot.
const VolumeRollingBack VolumeState = "rolling-back"

// VolumeSecondary is the state of an active volume that receives the changes of a volume in another store.
const VolumeSecondary VolumeState = "secondary"

// HalfOverwritten is the suffix of a volume's name while an import overwrites it, and after such an import was
// interrupted. The volume gets no snapshots, so that no schedule, mirror or clone mistakes it for complete.
const HalfOverwritten = ".partial-overwrite"

// PartialRestore begins the last element of a volume's name while a restore fills it.
const PartialRestore = "partial-restore-"

// ErrHalfOverwritten refuses a snapshot or a copy of such a volume.
var ErrHalfOverwritten = fmt.Errorf("%w: an import has overwritten only a part of the volume: wait for it, or repeat `volume import --overwrite`; "+
	"`volume rename` accepts the volume as it is", ErrBusy)

// ErrRollingBack refuses to open a volume in the state VolumeRollingBack.
var ErrRollingBack = fmt.Errorf("%w: it is being rolled back; if `task list` does not show that, repeat `volume snapshot rollback` "+
	"without --discard: a new snapshot then keeps what the volume holds now", ErrBusy)

// Snapshots is a Meta whose volumes can have snapshots. Its other methods take the name of a snapshot
// too, and open it for reading, for any number of openers. A volume cannot be removed or renamed
// while one of its snapshots is open.
type Snapshots interface {
	// CreateSnapshots makes snapshots with the names VOLUME@SNAPSHOT, all of one moment. The
	// volumes may be in use. A snapshot has every change that was acknowledged before the call,
	// and none that was submitted after it returned. It is durable. ErrNotFound, ErrExists.
	CreateSnapshots(ctx context.Context, names []string) ([]VolumeInfo, error)
	// ListSnapshots lists the snapshots of a volume, oldest first; "" for those of all volumes.
	ListSnapshots(ctx context.Context, volume string) ([]VolumeInfo, error)
	// RemoveSnapshot removes a snapshot. Its space is given back later. ErrBusy while it is open or locked.
	RemoveSnapshot(ctx context.Context, name string) (VolumeInfo, error)
	// MarkRollback begins or ends the state VolumeRollingBack. Only the volume's owner may call it. ErrStaleEpoch.
	MarkRollback(ctx context.Context, id VolumeID, epoch Epoch, underWay bool) error
}

// Bookmarks is Snapshots in a store that keeps the data of only one snapshot of a volume, and so neither clones nor rolls back.
// A transfer that has read a snapshot makes it a bookmark, which Layers.Changes still takes as its older side.
type Bookmarks interface {
	Snapshots
	// MakeBookmark frees the data of a snapshot. It may be repeated. ErrBusy while the snapshot is open.
	MakeBookmark(ctx context.Context, name string) error
	// IsSnapshot says whether a name was that of a snapshot at the last call, as the name of a volume may have an '@' too.
	IsSnapshot(name string) bool
}

// ErrBookmark refuses to read a bookmark.
var ErrBookmark = fmt.Errorf("%w: it has no data, and only tells the next backup or round of a mirror what has changed: restore the backup instead", ErrNotSupported)

// Layers is Chunks that knows what has changed since a snapshot.
type Layers interface {
	// Changes returns extents that cover a chunk. A hole is a range in which view, a volume or a newer snapshot, equals
	// the snapshot with the version since. If since is 0, a hole is a range that is in no layer. It returns ErrInvalid
	// if the snapshot since was removed.
	Changes(ctx context.Context, view VolumeID, since uint32, chunk ChunkRef) ([]Extent, error)
}

// Skimmer is Layers that can rule out changes for many chunks at once, without IO.
type Skimmer interface {
	// MayHaveChanged returns false only if Layers.Changes would find nothing in any of the chunks, and would not fail.
	MayHaveChanged(view VolumeID, since uint32, chunks []ChunkRef) bool
}

// SplitSnapshot splits the name VOLUME@SNAPSHOT. ok is false for the name of a volume.
func SplitSnapshot(name string) (volume, snapshot string, ok bool) {
	return strings.Cut(strings.TrimPrefix(name, "/"), "@")
}

// MaxLayeredChunk is the highest id of a chunk that snapshots can show. The files of its layers have
// their versions in the bits above.
const MaxLayeredChunk ChunkID = 1<<versionShift - 1

// SnapshotStep is what the MDS tells a copyset about the snapshots of a volume. Each may be repeated,
// or come late.
type SnapshotStep struct {
	Kind    StepKind
	Volume  VolumeID
	Version uint32
	// Keep, for StepKeep, are versions in ascending order.
	Keep []uint32
}

// StepKind says what a SnapshotStep does. The numbers are part of the protocol, and of the raft log.
type StepKind uint8

const (
	// StepPrepare announces a snapshot. Changes of the volume wait for its StepCut, for SnapshotPause at
	// most. ErrConflict if the version was used before.
	StepPrepare StepKind = iota + 1
	// StepCut makes the snapshot. ErrConflict if the volume has changed since StepPrepare.
	StepCut
	// StepKeep removes the snapshots up to the version, except those in Keep.
	StepKeep
)

// SnapshotPause is the longest that a change waits for a snapshot that is being made.
const SnapshotPause = time.Second

// Check returns ErrInvalid for a malformed step.
func (s SnapshotStep) Check() error {
	_, ofSnapshot := s.Volume.Split()
	ok := s.Kind >= StepPrepare && s.Kind <= StepKeep && ofSnapshot == 0 && s.Version >= 1 && s.Version < MaxVersion &&
		len(s.Keep) <= MaxStoredSnapshots && (s.Kind == StepKeep || len(s.Keep) == 0)
	last := uint32(0)
	for _, version := range s.Keep {
		ok, last = ok && version > last && version <= s.Version, version
	}
	if !ok {
		return fmt.Errorf("%w: step %d for version %d of %v, with %d snapshots to keep", ErrInvalid, s.Kind, s.Version, s.Volume, len(s.Keep))
	}
	return nil
}

// Linker is a Meta that rolls a whole volume back in one step, which needs no space and reads no data.
type Linker interface {
	// LinkVolume durably makes a volume show the contents of its snapshot to, or makes it empty if to is the id of the
	// volume itself. All snapshots stay as they are. Only the owner may call it, with no change in flight.
	// ErrStaleEpoch.
	LinkVolume(ctx context.Context, to VolumeID, epoch Epoch) error
}

// Link is what a rollback by a Linker leaves in a volume. A read looks through the layers of the versions from From on,
// and then continues with those up to the version To, skipping the ones between. If To is 0, it finds no more layers.
type Link struct {
	From uint32 `json:"from"`
	To   uint32 `json:"to"`
}

// Reverter is Chunks that can roll back without a copy.
type Reverter interface {
	// Revert is durable, and may be repeated. After an error it may still take effect, until the copyset
	// has seen a newer epoch. ErrStaleEpoch.
	Revert(ctx context.Context, copyset CopysetID, r Revert) error
}

// Revert makes chunks of a volume show the contents of one of its snapshots. All snapshots stay as they are.
type Revert struct {
	Snapshot VolumeID
	// Epoch is that of the volume's owner.
	Epoch  Epoch
	Chunks []ChunkID
	// Grant is that of the owner's open.
	Grant Grant
}

// MaxRevertChunks bounds the chunks of a Revert, because other changes wait until it is made.
const MaxRevertChunks = 256

// Check returns ErrInvalid for a malformed revert.
func (r Revert) Check() error {
	_, version := r.Snapshot.Split()
	if version == 0 || len(r.Chunks) == 0 || len(r.Chunks) > MaxRevertChunks || slices.Max(r.Chunks) > MaxLayeredChunk {
		return fmt.Errorf("%w: revert of %d chunks to %v: it takes a snapshot, and 1 to %d of its chunks", ErrInvalid, len(r.Chunks), r.Snapshot, MaxRevertChunks)
	}
	return nil
}
