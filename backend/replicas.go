package backend

// Replicas is Chunks on several chunkservers. Only the leader of a chunk's copyset serves
// operations on the chunk, and the leader may change. An implementation sends each operation once,
// to Op.Server. The caller (package volume) finds the leaders, numbers the changes, and sends
// operations again.
//
// Differences from other Chunks:
//
//   - Try always returns false.
//   - Every acknowledged change is durable on a majority of the replicas, so FUA has no effect. An
//     OpFlush only makes them refuse older epochs.
//   - Changes of a chunk that are in flight at the same time may take effect in any order.
//   - A read without length moves no data, and succeeds only under the newest epoch.
//
// Package volume has a table of what it does about each error (internal/route/retry.go).
type Replicas interface {
	Chunks

	// Watch reports leaders to w until Unwatch, first those that are known.
	Watch(w RouteWatcher)
	Unwatch(w RouteWatcher)

	// Ask asks a chunkserver who leads a copyset. It does not wait. If there is an answer, every
	// RouteWatcher gets it.
	Ask(server ServerID, copyset CopysetID)

	// Claim asks a chunkserver to take the leadership of a copyset over from a leader that does not
	// answer here. It does not wait. Every RouteWatcher hears of a new leader.
	Claim(server ServerID, copyset CopysetID)

	// Cancel completes a submitted operation with ErrOutcomeUnknown, unless the operation is just
	// completing. It does not wait for the chunkserver, but may return a moment before the operation
	// is complete.
	Cancel(op *Op)
}

// RouteWatcher receives reports of leaders. Its methods are called one at a time, on any goroutine.
// They must not block, and must not call Submit.
type RouteWatcher interface {
	// LeaderIs reports the leader of a copyset in a term, 0 if it has stepped down. Reports may be
	// late: ignore those of older terms.
	LeaderIs(copyset CopysetID, leader ServerID, term uint64)
	// ServerLost reports that the connection to a server broke, or cannot be made. Operations in
	// flight on it complete with ErrOutcomeUnknown or ErrUnreachable.
	ServerLost(server ServerID)
}
