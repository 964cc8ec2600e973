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
//	ballast         on btrfs and XFS: space that is given up when the disk is full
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
// One goroutine purges the recycle bin (mds.Purger), and one gives back the space of removed
// snapshots. Another one checks whether the disk is full or has become read-only. After Open, one
// deletes chunk files that belong to no segment. Close stops them and waits.
//
// # Snapshots
//
// CreateSnapshots first stores that snapshots are being made, and new versions for their volumes. Then
// it tells the chunk store, which writes all of them under the new versions from one moment on, and
// flushes them. Then the snapshots are complete. If the process dies before, the next one forgets them.
//
// # Fencing
//
// The process with the lock knows that all earlier openers are dead, so Open ends all leases.
// Later, the chunk store learns each new epoch before OpenVolume returns, and refuses operations
// under older ones from then on.
package embedded
