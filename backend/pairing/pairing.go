// Package pairing has what a store knows of a mirror: which of its volumes belong to it, whether this site may write them,
// and which snapshots the other site has. Each of the two sites keeps one Record. The MDS changes it in the same transaction
// as the volumes and their snapshots, so that a group of volumes changes its role, or shows the next round, at one moment.
package pairing

import (
	"context"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// Store is a backend.Meta whose volumes can be mirrored.
type Store interface {
	// PutMirror makes an update, and returns the record as it is stored. It returns backend.ErrConflict if the record has
	// changed since it was read, and backend.ErrStaleEpoch if one of the opens has ended.
	PutMirror(ctx context.Context, u Update) (backend.Record, error)
	// DateSnapshot gives a snapshot the time of the one of which it is a copy.
	DateSnapshot(ctx context.Context, snapshot backend.VolumeID, at time.Time) error
}

// Update replaces the record of a mirror.
type Update struct {
	Record  Record
	Version uint64
	// Epochs are those of opens that must still own their volumes. They prove that nobody else has written since.
	Epochs map[backend.VolumeID]backend.Epoch
	// Sizes makes some of those volumes larger.
	Sizes map[backend.VolumeID]int64
	// Create makes the volumes of a new secondary. The update is refused unless the volumes can get about Room more bytes.
	Create []backend.VolumeSpec
	Room   int64
	// Seal has snapshots with the record's SealName, and the names and times under which they become visible.
	Seal map[backend.VolumeID]Snapshot
	// Remove deletes the record, and leaves ordinary volumes. Try only reports whether the update would be refused.
	Remove, Try bool
}

// ErrSecondary refuses what would change a secondary, or would show it in the middle of a round.
var ErrSecondary = fmt.Errorf("%w: it is the secondary of a mirror, which only the other site changes: use a snapshot or a clone of it, or `volume mirror promote`", backend.ErrBusy)

// ErrOnlySends refuses what only a store that can receive rounds does.
var ErrOnlySends = fmt.Errorf("%w: CurveBS can be the primary of a mirror, but takes no rounds: `volume copy` moves a volume there", backend.ErrNotSupported)

// CheckWhole returns why clients cannot use what a volume in this state holds now, because it may be a mixture.
func CheckWhole(state backend.VolumeState) error {
	switch state {
	case backend.VolumeRollingBack:
		return backend.ErrRollingBack
	case backend.VolumeSecondary:
		return ErrSecondary
	}
	return nil
}
