package backend

import (
	"context"
	"fmt"
	"time"
)

// Locks is a Meta whose snapshots can be locked. While a snapshot is locked, its removal, and a purge or a move of its
// volume, return ErrBusy for every caller.
type Locks interface {
	// LockSnapshot locks a snapshot for d from now on, unless it is locked for longer already. For the snapshot 0, it
	// only says whether it would accept d. ErrInvalid above the store's maximum.
	LockSnapshot(ctx context.Context, snapshot VolumeID, d time.Duration) (VolumeInfo, error)
}

// CheckUnlocked returns ErrBusy unless until, a VolumeInfo.LockedUntil, is zero. what names the thing that is locked.
func CheckUnlocked(what string, until time.Time) error {
	if until.IsZero() {
		return nil
	}
	return fmt.Errorf("%w: %s is locked until %s, and nobody can end a lock early: remove any schedule that adds locks, and wait", ErrBusy, what, until.UTC().Format(time.RFC3339))
}

// ChunkClaim is a gateway's claim that a chunk belongs to a volume, on that copyset and with that size.
type ChunkClaim struct {
	OwnedChunk
	// OfCopy adds that the chunk is in the copy of a move, to which its segment has not switched yet.
	OfCopy bool
}

// ClaimChecker is a Topology that tells chunkservers whether to believe a gateway: see Instructions.GuardedUpTo.
type ClaimChecker interface {
	// CheckClaim returns ErrDenied for a false claim.
	CheckClaim(ctx context.Context, c ChunkClaim) error
}
