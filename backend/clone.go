package backend

import (
	"context"
	"fmt"
	"math"
	"strings"
)

// MaxSourceDepth bounds the sources that a read of a clone may have to look through.
const MaxSourceDepth = 8

// CloneBase is the version of a snapshot that every clone has from its start. It is empty and has no name. So
// all changes of a clone are in layers, and Layers.Changes tells which blocks the clone has itself.
const CloneBase = 1

// FromBackup is the Source of a clone whose source is no snapshot, but the backup that SourceName names. Such a
// clone gets no snapshots until it is detached: they would need the backup for ever.
const FromBackup VolumeID = math.MaxUint64

// Importing says whether the volume has FromBackup with an NBD export in the place of the backup. Its SourceName is
// then a URI, which the name of a backup never is.
func (v VolumeInfo) Importing() bool {
	return v.Source == FromBackup && strings.Contains(v.SourceName, "://")
}

// BackupRecord is the key of the record that says how such a clone reaches its backup. Meta deletes it when the
// clone is detached or purged.
func BackupRecord(clone VolumeID) string { return fmt.Sprintf("backup/source/%d", uint64(clone)) }

// Clones is a Meta whose volumes can begin as a snapshot of another one, their source. The chunks of a clone
// have only what has changed: whoever opens it must read the rest from the source.
//
// A source may be removed, and its volume purged. Their data stays until no clone needs it.
type Clones interface {
	// CloneVolume creates a volume with the size, geometry and content of a snapshot. ErrNotFound,
	// ErrExists, ErrInvalid beyond MaxSourceDepth.
	CloneVolume(ctx context.Context, snapshot VolumeID, name string) (VolumeInfo, error)
	// CloneBackup creates a volume whose source is FromBackup, and in the same step its BackupRecord with the
	// data access. spec.QoS is ignored. ErrExists, ErrInvalid.
	CloneBackup(ctx context.Context, spec VolumeSpec, backup string, access []byte) (VolumeInfo, error)
	// Source describes the snapshot that VolumeInfo.Source names, also if it was removed. It can be read
	// under its Epoch, without a lease. ErrNotFound.
	Source(ctx context.Context, snapshot VolumeID) (VolumeInfo, error)
	// DetachSource notes that a clone has all its data, durably. Snapshots that it has now keep the source.
	// It is for whoever has the clone open, and may be repeated. ErrStaleEpoch.
	DetachSource(ctx context.Context, id VolumeID, epoch Epoch) error
}

// KeptSources is a Meta that can make further clones of a snapshot which was removed, and is kept only for its clones.
// Such snapshots count towards MaxSnapshots, so the clones of a volume that does not change should share one.
type KeptSources interface {
	// KeptSources lists those snapshots of a volume, oldest first.
	KeptSources(ctx context.Context, volume VolumeID) ([]VolumeInfo, error)
	// CloneKept is Clones.CloneVolume for one of them. ErrNotFound if its last clone has gone meanwhile.
	CloneKept(ctx context.Context, snapshot VolumeID, name string) (VolumeInfo, error)
}
