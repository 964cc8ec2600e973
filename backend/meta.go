package backend

import "context"

// Meta is the metadata of volumes: their names, segments and leases. It also keeps the records
// of front ends. All methods may be called concurrently. Every change is durable when the
// method returns.
type Meta interface {
	Namespace
	Leases
	Segments
	RecordStore

	// ClusterID returns the id of the cluster. It is unique and never changes. See
	// ValidClusterID.
	ClusterID(ctx context.Context) (string, error)

	// Close releases the store. Later calls fail with ErrClosed.
	Close() error
}

// Namespace is the part of Meta that has the names of volumes, and the recycle bin.
//
// Names are paths: elements of letters, digits, '_', '-' and '.', joined by
// '/', 255 bytes in all, none of them "." or "..". A leading '/' is dropped.
// A directory exists while there is a volume in it.
// A backend for another system may have that system's rules instead.
type Namespace interface {
	// CreateVolume creates an empty volume. ErrExists, ErrInvalid.
	CreateVolume(ctx context.Context, spec VolumeSpec) (VolumeInfo, error)
	// Volume looks an active volume up. ErrNotFound.
	Volume(ctx context.Context, name string) (VolumeInfo, error)
	// Volumes lists the active volumes under dir ("" for all), by name.
	Volumes(ctx context.Context, dir string) ([]VolumeInfo, error)
	// ResizeVolume sets the size. A volume only grows: ErrInvalid.
	ResizeVolume(ctx context.Context, name string, size int64) (VolumeInfo, error)
	// SetQoS sets the limits of the volume's load.
	SetQoS(ctx context.Context, name string, qos QoS) (VolumeInfo, error)
	// RenameVolume changes the name of an active volume atomically. It accepts the present name.
	// ErrExists, ErrNotFound. ErrBusy while the volume is open, as gateways know it by its name.
	RenameVolume(ctx context.Context, id VolumeID, newName string) (VolumeInfo, error)
	// RemoveVolume moves a volume to the recycle bin. ErrBusy while it is open.
	RemoveVolume(ctx context.Context, name string) (VolumeInfo, error)

	// Recycled lists the recycle bin, oldest first.
	Recycled(ctx context.Context) ([]VolumeInfo, error)
	// RecoverVolume takes a volume out of the recycle bin, under newName or, if that is
	// "", under its old name. ErrExists.
	RecoverVolume(ctx context.Context, id VolumeID, newName string) (VolumeInfo, error)
	// PurgeVolume makes it impossible to recover a volume, and returns its segments. The caller
	// deletes their chunks, and then calls PurgeDone, which deletes the volume's metadata. After a
	// crash in between, the caller repeats both.
	PurgeVolume(ctx context.Context, id VolumeID) ([]Segment, error)
	PurgeDone(ctx context.Context, id VolumeID) error
}

// Leases is the part of Meta that says which open owns a volume.
type Leases interface {
	// OpenVolume gives owner the volume under a new epoch. ErrBusy, with the name of the
	// present owner, if mode does not take the volume from it. The same owner may always
	// open again, as after a crash.
	OpenVolume(ctx context.Context, name, owner string, mode OpenMode) (Lease, error)
	// Renew renews the leases of opens. It returns updates, in the order of opens, for those whose
	// Volume, Lost or Free has changed since Mark. A lease that is not renewed in time no longer
	// excludes other gateways, but IO goes on. Leases of the embedded backend do not expire.
	Renew(ctx context.Context, opens []Open) ([]VolumeUpdate, error)
	// CloseVolume ends the lease. ErrStaleEpoch if another open has taken the volume.
	CloseVolume(ctx context.Context, id VolumeID, epoch Epoch) error
}

// Segments is the part of Meta that says where the chunks of a volume are.
type Segments interface {
	// Segment returns an allocated segment, or ErrNotFound. ErrStaleEpoch if it is unknown to
	// restored metadata, but the last owner may have it: see VolumeInfo.Restored.
	Segment(ctx context.Context, id VolumeID, index SegmentIndex) (Segment, error)
	// AllocateSegment returns the segment, and allocates it if it is not.
	// ErrStaleEpoch, ErrInvalid past the volume's end.
	AllocateSegment(ctx context.Context, id VolumeID, epoch Epoch, index SegmentIndex) (Segment, error)
	// Segments lists the allocated segments of a volume, in order.
	Segments(ctx context.Context, id VolumeID) ([]Segment, error)
	// SegmentsFrom returns a page of them, from an index on, and whether more follow.
	SegmentsFrom(ctx context.Context, id VolumeID, from SegmentIndex) (segments []Segment, more bool, err error)

	// Copyset returns the chunkservers that hold a copyset. ErrNotFound, as always with
	// the embedded backend.
	Copyset(ctx context.Context, id CopysetID) (Copyset, error)
}

// RecordStore is the part of Meta that keeps the records of front ends.
type RecordStore interface {
	// Record returns the record of a key. ErrNotFound.
	Record(ctx context.Context, key string) (Record, error)
	// Records lists the records whose keys begin with prefix ("" for all), by key. It is no
	// snapshot: records that change meanwhile may be listed as before or after.
	Records(ctx context.Context, prefix string) ([]Record, error)
	// RecordChanges lists the records that were put since an earlier call returned mark, or all for mark 0. It returns
	// the mark for the next call, which changes only when some record is put or deleted. Deleted records are not
	// listed. An MDS of an older version always returns mark 0.
	RecordChanges(ctx context.Context, prefix string, mark uint64) ([]Record, uint64, error)
	// PutRecord stores data under key and returns its version. It replaces the record of
	// the given version, 0 for a record that does not exist yet. ErrConflict if the record
	// has another version, ErrInvalid if a limit would be exceeded.
	PutRecord(ctx context.Context, key string, data []byte, version uint64) (uint64, error)
	// DeleteRecord deletes the record if it has that version. ErrConflict.
	DeleteRecord(ctx context.Context, key string, version uint64) error
}
