package store

import "time"

const (
	// LastLockEnd is the latest Snapshot.LockEnd that there has been.
	LastLockEnd Counter = "clockend"
	// GuardedChunkIDs is backend.Instructions.GuardedUpTo.
	GuardedChunkIDs Counter = "cguarded"
)

// NoteLock records that a lock begins at the uptime now, and ends at end.
func NoteLock(tx Txn, now, end time.Duration) error {
	if err := NoteUptime(tx, now); err != nil {
		return err
	}
	return LastLockEnd.Skip(tx, uint64(end))
}

// GuardChunks has the chunkservers guard all chunks that are allocated now. It raises the layout, because an MDS of
// 0.5.0 would not tell them. Each call gives GuardedChunkIDs a new value.
func GuardChunks(tx Txn) error {
	unused, err := ChunkIDs.Take(tx, 1)
	if err != nil {
		return err
	}
	if err := raiseLayout(tx, layoutSealed); err != nil {
		return err
	}
	return GuardedChunkIDs.Skip(tx, unused)
}
