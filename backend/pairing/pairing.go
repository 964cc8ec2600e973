// Package pairing defines what a store records about a mirror: which of its volumes belong to it, whether this site may
// write them, and which snapshots the other site has. Each of the two sites keeps one Record, and the two share only a
// random id. The MDS changes the record in the same transaction as the volumes and their snapshots, so all volumes of a
// mirror change their role, or show the next round, at the same moment.
package pairing

import (
	"context"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// Store is a backend.Meta whose volumes can be mirrored.
type Store interface {
	// PutMirror applies an update, and returns the record as it is stored. It returns backend.ErrConflict if the record
	// has changed since it was read, and backend.ErrStaleEpoch if one of the opens in u.Epochs has ended.
	PutMirror(ctx context.Context, u Update) (backend.Record, error)
	// DateSnapshot gives the copy of a snapshot the creation time of its original.
	DateSnapshot(ctx context.Context, snapshot backend.VolumeID, at time.Time) error
}

// Update replaces the record of a mirror.
type Update struct {
	Record Record
	// Version is the version of the record to replace, or 0 to create it.
	Version uint64
	// Epochs names opens that must still own their volumes. They prove that no other writer has had the volumes since.
	Epochs map[backend.VolumeID]backend.Epoch
	// Sizes grows some of those volumes.
	Sizes map[backend.VolumeID]int64
	// Create lists the volumes to create for a new secondary.
	Create []backend.VolumeSpec
	// Room makes the update fail unless the store has about so many free bytes for the volumes.
	Room int64
	// Seal makes hidden snapshots visible. It maps the id of each snapshot that was created under the record's SealName
	// to its final name and time.
	Seal map[backend.VolumeID]Snapshot
	// Remove deletes the record, and leaves its members as ordinary volumes. Try only checks whether the update would
	// succeed.
	Remove, Try bool
}

// ErrSecondary refuses an operation that would change a secondary, or would read it in the middle of a round.
var ErrSecondary = fmt.Errorf("%w: it is the secondary of a mirror, which only the other site changes: use a snapshot or a clone of it, or `volume mirror promote`", backend.ErrBusy)

// ErrOnlySends refuses an operation that needs a store which can receive rounds.
var ErrOnlySends = fmt.Errorf("%w: CurveBS can be the primary of a mirror, but takes no rounds: `volume copy` moves a volume there", backend.ErrNotSupported)

// CheckWhole returns an error if clients cannot use a volume in this state, because it may hold a mixture of two
// versions.
func CheckWhole(state backend.VolumeState) error {
	switch state {
	case backend.VolumeRollingBack:
		return backend.ErrRollingBack
	case backend.VolumeSecondary:
		return ErrSecondary
	}
	return nil
}
