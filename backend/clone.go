package backend

import (
	"context"
	"fmt"
	"math"
	"strings"
)

// MaxSourceDepth bounds the sources that a read of a clone may have to look through.
const MaxSourceDepth = 8

// CloneBase is the version of an empty, unnamed snapshot that every clone has from its start. It puts all changes of a
// clone into layers, so that Layers.Changes can list the blocks which the clone owns.
const CloneBase = 1

// FromBackup is the Source of a clone whose source is no snapshot, but the backup that SourceName names. Such a
// clone gets no snapshots until it is detached: they would need the backup for ever.
const FromBackup VolumeID = math.MaxUint64

// Importing reports whether the volume is a lazy import: its Source is FromBackup, but it reads from an NBD export. Its
// SourceName is then a URI, which the name of a backup never is.
func (v VolumeInfo) Importing() bool {
	return v.Source == FromBackup && strings.Contains(v.SourceName, "://")
}

// BackupRecord returns the key of the record that says how a clone with FromBackup reaches its backup. Meta deletes the
// record when the clone is detached or purged.
func BackupRecord(clone VolumeID) string { return fmt.Sprintf("backup/source/%d", uint64(clone)) }

// Clones is a Meta whose volumes can begin as a snapshot of another volume, their source. The chunks of a clone hold
// only what has changed, so the gateway that opens it must read the rest from the source.
//
// A source may be removed, and its volume purged. Their data stays until no clone needs it.
type Clones interface {
	// CloneVolume creates a volume with the size, geometry and content of a snapshot. ErrNotFound,
	// ErrExists, ErrInvalid beyond MaxSourceDepth.
	CloneVolume(ctx context.Context, snapshot VolumeID, name string) (VolumeInfo, error)
	// CloneBackup creates a volume whose source is FromBackup and, atomically with it, its BackupRecord, whose data is
	// the argument access. spec.QoS is ignored. ErrExists, ErrInvalid.
	CloneBackup(ctx context.Context, spec VolumeSpec, backup string, access []byte) (VolumeInfo, error)
	// Source describes the snapshot that VolumeInfo.Source names, also if it was removed. It can be read
	// under its Epoch, without a lease. ErrNotFound.
	Source(ctx context.Context, snapshot VolumeID) (VolumeInfo, error)
	// DetachSource records that a clone durably has all its data. Its existing snapshots keep the source. Only the
	// clone's owner may call it, and may repeat the call. ErrStaleEpoch.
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
