package backend

import "context"

// SnapshotServer makes snapshots and clones outside the gateway, as the snapshotclone server of CurveBS does. Its
// snapshots are copies in other storage: they take long to make, outlive their volume, and can be read only through a
// clone. They are named VOLUME@SNAPSHOT.
//
// A method that changes something may be repeated after any failure, and then continues the same work. The server also
// continues when a context ends. progress is reported in bytes.
type SnapshotServer interface {
	// Snapshots lists the finished snapshots that were made of a name, oldest first; "" for all.
	Snapshots(ctx context.Context, volume string) ([]VolumeInfo, error)
	// Snapshot returns one finished snapshot. ErrNotFound.
	Snapshot(ctx context.Context, name string) (VolumeInfo, error)
	// CheckSnapshot returns why no new snapshot can be made with this name, or nil.
	CheckSnapshot(ctx context.Context, name string) error
	// MakeSnapshot returns when the snapshot is finished. It shows a moment between the first call and the return.
	MakeSnapshot(ctx context.Context, name string, progress func(done, total int64)) error
	// RemoveSnapshot removes a snapshot, also an unfinished one. ErrBusy while a clone reads from it.
	RemoveSnapshot(ctx context.Context, name string) (VolumeInfo, error)

	// CheckClone returns why a new volume cannot be made with this name, or nil.
	CheckClone(ctx context.Context, name string) error
	// Clone makes a volume that reads from a snapshot until it is flattened. Such a volume has a SourceName.
	Clone(ctx context.Context, snapshot, name string) error
	// CheckReplace returns the volume of a snapshot, or why a clone of the snapshot cannot take its place now.
	CheckReplace(ctx context.Context, snapshot string) (VolumeInfo, error)
	// Replace puts a clone of a snapshot in the place of the volume that CheckReplace has returned. The clone has
	// its size and limits, but another ID. ErrBusy if the volume was opened since.
	Replace(ctx context.Context, snapshot string, old VolumeInfo) error
	// Flatten returns when a volume needs no source any more.
	Flatten(ctx context.Context, name string, progress func(done, total int64)) error
}
