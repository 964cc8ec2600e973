// Package embedded stores volumes on one machine. An MDS and a chunk store run in the gateway's
// process, on one data directory. There are no RPCs and no replicas.
//
// # Data directory
//
//	curve-nbd.json  identity: format version, uuid, time of creation; written last
//	lock            locked by the process that has the directory open, and names it
//	meta/meta.db    names, segments, leases, recycle bin (package mds)
//	chunks/         chunk files (package chunkstore)
//	chunks.manifest the chunk files that must exist; made from chunks/ if it is missing
//	chunks.shadow   checksums that are not in the chunk files yet, for use after a kill
//	chunks.intents  the intent log, while flushes use it; the format version is 2 meanwhile
//	chunks.intents.overwrites  the checksums of logged blocks that have changed again
//	scrub           the progress of the scrub
//	ballast         on btrfs and XFS: reserved space, deleted when the disk is nearly full
//
// Open creates the data directory if it is missing or empty, or if its creation was interrupted. It
// refuses any other directory without an identity. It changes nothing before it has the lock, which
// only one process gets.
//
// With Options.ReadOnly, Open changes nothing: volumes can be read from a read-only disk or a
// copy, by several processes at a time.
//
// # Background work
//
// One goroutine purges the recycle bin (mds.Purger), and one frees the space of removed snapshots and of rollbacks. One
// checks whether the disk is full or has become read-only. One finishes the crash recovery of the chunks, and then
// scrubs them. After Open, one deletes chunk files that belong to no segment. Close stops them all and waits.
//
// # Snapshots
//
// CreateSnapshots first records the snapshots as unfinished in the metadata, with new versions for their volumes. Then
// it passes the versions to the chunk store, which switches all these volumes at one moment, and flushes the volumes.
// Finally it marks the snapshots as finished. If the process dies before that, the next one discards them.
//
// # Fencing
//
// The process with the lock knows that all earlier openers are dead, so Open ends all leases.
// Later, the chunk store learns each new epoch before OpenVolume returns, and refuses operations
// under older ones from then on.
package embedded
