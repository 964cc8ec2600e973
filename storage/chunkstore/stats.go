package chunkstore

import "sync/atomic"

// Stats has counters since the store was opened, and some present values.
type Stats struct {
	// Inline and Queued count operations completed by Try and by Submit.
	Inline, Queued int64
	// OpenChunks is how many chunks are open now, Chunks how many there are.
	OpenChunks, Chunks int64
	// Opens counts chunks that were loaded, Evictions those that were closed to make room, and
	// Cleans those whose dirty mark was removed.
	Opens, Evictions, Cleans int64
	// DirtyMarks counts syncs that only set a dirty mark.
	DirtyMarks int64
	// FileSyncs and DirSyncs count syncs for flushes, FUA and cleaning.
	FileSyncs, DirSyncs int64
	// IntentWrites counts the records that were written to the intent log.
	IntentWrites int64
	// FlushOps counts the flushes that were requested, FlushRuns those that were done.
	FlushRuns, FlushOps int64
	// ReconciledChunks counts chunks that were dirty after a crash, AdoptedBlocks the blocks in
	// them whose checksum was computed again.
	ReconciledChunks, AdoptedBlocks int64
	// LostCreations counts files that were made shortly before a crash and never flushed.
	LostCreations int64
	// ChecksumErrors counts reads that found damage, PoisonedChunks failed syncs.
	ChecksumErrors, PoisonedChunks int64
	// NoSpace counts the submitted changes that failed for lack of space.
	NoSpace int64
}

type counters struct {
	inline, queued                    atomic.Int64
	opens, evictions, cleans          atomic.Int64
	dirtyMarks, fileSyncs, dirSyncs   atomic.Int64
	flushRuns, flushOps, intentWrites atomic.Int64
	reconciled, adopted, lost         atomic.Int64
	checksum, poisoned, noSpace       atomic.Int64
}

// Stats returns the counters. Each is exact, but they may be from slightly different moments.
func (s *Store) Stats() Stats {
	n := &s.counters
	return Stats{
		Inline: n.inline.Load(), Queued: n.queued.Load(),
		OpenChunks: int64(s.files.opened.len()), Chunks: s.index.count.Load(),
		Opens: n.opens.Load(), Evictions: n.evictions.Load(), Cleans: n.cleans.Load(),
		DirtyMarks: n.dirtyMarks.Load(), FileSyncs: n.fileSyncs.Load(), DirSyncs: n.dirSyncs.Load(),
		FlushRuns: n.flushRuns.Load(), FlushOps: n.flushOps.Load(), IntentWrites: n.intentWrites.Load(),
		ReconciledChunks: n.reconciled.Load(), AdoptedBlocks: n.adopted.Load(), LostCreations: n.lost.Load(),
		ChecksumErrors: n.checksum.Load(), PoisonedChunks: n.poisoned.Load(), NoSpace: n.noSpace.Load(),
	}
}
