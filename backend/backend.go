package backend

import (
	"context"
	"time"
)

// Chunks reads and changes chunks. All methods may be called concurrently.
//
// Order: changes (write, zero, trim) that one goroutine submits to one chunk take effect in that
// order. A read sees every change that was complete before the read was submitted. While changes
// are in flight, a read returns each aligned 512 bytes as they are before or after one of the
// changes, never a mixture. There is no order between chunks. The first write to a chunk creates
// it.
type Chunks interface {
	// Try completes op on the calling goroutine, unless op would have to wait for a disk, a
	// network or a lock that is held meanwhile. It returns true if op is complete: op.Err has the
	// outcome, and Done is not called. If it returns false, nothing has happened, except that a
	// read may have overwritten Data, and the caller may Submit op. It never overtakes a submitted
	// change of the same chunk.
	Try(op *Op) bool

	// Submit starts op. It calls op.Done when op is complete, possibly before it returns. It waits
	// only while the backend's queue is full.
	Submit(op *Op)

	// Extents appends the allocation of [off, off+length) of a chunk to dst. The extents cover
	// exactly that range. A chunk that does not exist is a hole.
	Extents(ctx context.Context, vol VolumeID, chunk ChunkRef, off, length int64, dst []Extent) ([]Extent, error)

	// Usage returns the bytes of disk that the chunks take, metadata included.
	Usage(ctx context.Context, chunks []ChunkRef) (int64, error)

	// Delete deletes chunks of a volume that no longer exists, and skips chunks that do not exist.
	// It is durable when it returns. From then on, Replicas refuse reads and changes of the volume.
	Delete(ctx context.Context, vol VolumeID, chunks []ChunkRef) error

	// Close waits for the operations in flight, makes everything durable and releases the store.
	// Later operations fail with ErrClosed.
	Close() error
}

// QoS limits a volume's load. Zero is no limit. A burst is how much may come at once after an idle
// time; zero is as much as in one second.
type QoS struct {
	IOPS      int64 `json:"iops,omitempty"`
	IOPSBurst int64 `json:"iops_burst,omitempty"`
	// BPS and BPSBurst are bytes per second and bytes.
	BPS      int64 `json:"bps,omitempty"`
	BPSBurst int64 `json:"bps_burst,omitempty"`
}

// VolumeState says whether a volume is in use or in the recycle bin.
type VolumeState string

const (
	// VolumeActive volumes can be opened.
	VolumeActive VolumeState = "active"
	// VolumeRecycled volumes are in the recycle bin. Their data is kept until they are purged.
	// Other volumes may use their names.
	VolumeRecycled VolumeState = "recycled"
)

// VolumeSpec describes a new volume.
type VolumeSpec struct {
	Name string
	// Size is in bytes, any above 0. Disks made of the volume have it rounded up to blocks.
	Size     int64
	Geometry Geometry
	QoS      QoS
	// Pool is "" for the default pool.
	Pool string
	// Encrypt asks for an encrypted volume. The store or the pool may require that anyway. See Encryption.
	Encrypt bool
}

// VolumeInfo describes a volume.
type VolumeInfo struct {
	ID       VolumeID
	Name     string
	Size     int64
	Geometry Geometry
	QoS      QoS
	State    VolumeState
	// Epoch of the last open; 0 before the first.
	Epoch Epoch
	// Owner is who has it open exclusively, "" for nobody.
	Owner string
	// Restored: the metadata are those of an older copy, and nobody has resumed the volume or opened
	// it since. It may have been opened after Epoch, and have more segments. See Resumer.
	Restored bool
	// Partial: so the metadata lack some segments, and only Meta.Segment tells where.
	Partial   bool
	CreatedAt time.Time
	// RecycledAt is when it went to the recycle bin.
	RecycledAt time.Time
	// Source is the snapshot that shows what a clone, or a snapshot of one, has not changed; 0 for none.
	// SourceName is the name that it had when it was cloned. See Clones.
	Source     VolumeID
	SourceName string
	// Cloned: the volume was made as a clone. It may have been flattened since.
	Cloned bool
	// Clones counts the clones that need this snapshot, or a snapshot of this volume.
	Clones int
	// Grant lets the caller of Meta.Volume read under Epoch. In a Lease it lets the owner write too.
	Grant Grant
	// Pool gets its new segments, and is "" for the default pool. Until a move there has ended, MovingFrom is the PoolName
	// of the pool before.
	Pool, MovingFrom string
	// Mirror is the id of the mirror to which it belongs, or "". Shown names the snapshot that clients get in place of a
	// VolumeSecondary, once a round is complete.
	Mirror, Shown string
	// Purged says that a volume in the recycle bin cannot be recovered. It is listed until its clones no longer need it.
	Purged bool
	// Bookmark says that a snapshot has no data any more. See Bookmarks.
	Bookmark bool
	// WrappedKey is the key of an encrypted volume as the metadata store it, or "" for a plain volume.
	WrappedKey string
	// LockedUntil is when the lock of a snapshot, or the last one among those of a volume, ends if the store keeps
	// running. It is zero without a lock. Only lookups and lists set it. See Locks.
	LockedUntil time.Time
}

// OpenMode says whether an open may take the volume from another owner. A volume has one owner at a
// time.
type OpenMode uint8

const (
	// OpenExclusive is refused while another owner is alive.
	OpenExclusive OpenMode = iota
	// OpenTakeOver always takes the volume.
	OpenTakeOver
	// OpenMove takes the volume, unless its owner uses it as a disk (Open.Disk).
	OpenMove
	// OpenRollback is OpenExclusive, and the only mode for a volume that is VolumeRollingBack. It also opens a VolumeSecondary.
	OpenRollback
	// OpenBackground is for work that can wait. It takes the volume only from a dead open of the same
	// owner, or from one that has been silent for twice the lease time. Every open takes the volume from it.
	OpenBackground
	// OpenFailover only takes the volume from another owner whose Presence has Failed.
	OpenFailover
)

// Lease is the right to use a volume under an epoch.
type Lease struct {
	Volume VolumeInfo
	Epoch  Epoch
	Mode   OpenMode
	// Session is unique to this open.
	Session SessionID
	// Taken: the last owner has not closed the volume, and may not know that it has lost it.
	Taken bool
	// Previous is the epoch of the open before this one, or 0 if there was none or that is not known.
	Previous Epoch
}

// Open is an open of a volume, for Meta.Renew.
type Open struct {
	Volume VolumeID
	Epoch  Epoch
	// Follows: the caller does not own the volume. It reads under the owner's epoch, or only
	// watches the volume.
	Follows bool
	// Disk: the owner uses the volume as a disk (a kernel device, an iSCSI unit). OpenMove does
	// not take it.
	Disk bool
	// Drained: all changes of the open are complete, and no more will come. The lease only keeps the volume for the
	// owner's next open, which need not fence this one.
	Drained bool
	// Mark is that of the last VolumeUpdate, 0 for none.
	Mark uint64
	// Stalls are what has given this open no answer for some time, for operators.
	Stalls []Stall
	// Multipath, from the owner, allows OpenFailover: all its clients can go on at another gateway, and it renews
	// every MultipathHeartbeat. With Follows, it asks for the Presence of the owner. Epoch is then that of the last
	// update with a presence, or 0.
	Multipath bool
}

// Stall is a copyset that gives an open no answer, or a chunkserver whose copysets others lead.
type Stall struct {
	Copyset CopysetID
	Server  ServerID
	Since   time.Time
	// Refusal is the reason that the leader gives if it answers, but keeps refusing; "" if it is silent.
	Refusal string
}

// VolumeUpdate says what has changed for an Open.
type VolumeUpdate struct {
	// Open is the index of the Open among those that were renewed.
	Open int
	// Volume has only its ID if it was deleted.
	Volume VolumeInfo
	// Lost: the volume is not open under that epoch any more.
	Lost bool
	// Resume, if Lost: the metadata were restored from a backup, and do not know this open. It may
	// go on if it says so: see Resumer.
	Resume bool
	// Free, for an Open that follows: the volume has no owner that is alive.
	Free bool
	// Mark identifies this state; it is never 0.
	Mark uint64
	// Presence is that of the owner, for an Open that has asked for it.
	Presence Presence
}

// Resumer is a Meta that can be restored from a backup.
type Resumer interface {
	// ResumeVolume tells restored metadata of an open from before, and of segments that they do not
	// know. Only whoever the chunks still obey may call it. The open counts from the last call on,
	// the one without More. ErrStaleEpoch if there was a newer one. A volume that was created, renamed
	// or flattened after the backup becomes what the open says.
	ResumeVolume(ctx context.Context, r Resumption) error
}

// Resumption is what an open tells restored metadata.
type Resumption struct {
	Volume VolumeID
	Epoch  Epoch
	Owner  string
	// Size is that of the volume as the open knows it.
	Size     int64
	Segments []Segment
	More     bool
	// Opened is the volume as it was opened, with its present QoS. It is zero from older programs.
	Opened VolumeInfo
	// Flattened: the open has flattened it since.
	Flattened bool
	// KnowsPools says that Opened has the present pool of the volume. Older programs leave that out.
	KnowsPools bool
}
