// Package chunkstore keeps chunks as files in one directory on one disk. It implements
// backend.Chunks.
//
// # Layout
//
// A chunk is one sparse file. Its name is its id in 16 hex digits. The files are spread over 256
// subdirectories by the low byte of the id. A file has a header of one sector, a table with the
// checksum of every 4 KiB block, a seal, and the data. format.go draws it.
//
// # Durability
//
// The store behaves like a disk with a volatile write cache. A change goes to the page cache and
// is acknowledged; Flush and FUA sync it. A block and its checksum reach the disk in any order, so
// the header of a chunk has a dirty mark:
//
//   - The mark is durable before the first change to a clean chunk. A new chunk has the mark from
//     the start, and may vanish in a crash until its first flush.
//   - While the mark is set, writes need no sync of their own, and a flush need not write the
//     checksums, because they can be computed from the blocks. The exception is blocks of zeros
//     that have space: their checksums are flushed with them.
//   - The mark is removed when the chunk was idle for Options.CleanAfter, and at Close. Data and
//     table are synced first.
//   - A chunk that has the mark after a crash is reconciled: checksums that do not match their block
//     are computed again, of each block when it is first needed, and of the others in the
//     background. shadow.go and suspect.go keep damage from getting a new checksum. Flushed data is on the
//     disk and stays. A block that was changed after its flush has its old or its new content, or a
//     mix at the borders of sectors.
//   - In a chunk without the mark, every mismatch is damage: backend.ErrChecksum.
//
// # Age
//
// A file that is missing reads as zeros, and an old copy has matching checksums. So each file has an
// age (age.go). Whoever knows which files there must be, and how old, tells the store with Expect.
// With Options.Manifest, the store keeps that list itself (manifest.go).
//
// # Snapshots
//
// A volume with snapshots has versions, and a chunk one file, a layer, for each version in which it was
// written (stack.go). A snapshot shows of each block the newest layer that is not newer than the
// snapshot. So it copies nothing, and old data is never overwritten.
//
// The metadata know the versions, and SetVersions tells the store. All volumes go over to new versions
// at one moment, and no change waits for that. Merge gives back what no snapshot shows any more.
// Operations on volumes that never had a snapshot do not look at layers. A rollback links versions (links.go).
//
// After a power cut, a block that is new in a layer must be there whole, or not at all, because what it
// does not have would be zeros instead of the older data. ext4 (with data=ordered, the default), XFS
// and btrfs see to that: they show new space in a file only when its data is on the disk.
//
// # Places
//
// On a chunkserver, the raft log writes large payloads to the files in the subdirectory places, and a chunk adopts them
// instead of writing them again (adopt.go). Package places hides that below disk.File.
//
// # Memory and files
//
// Chunks in use stay open, at most Options.MaxOpenChunks. Their tables share Options.TableMemory.
// Neither limit removes a dirty mark:
//
//   - If memory is short, the table of a chunk is evicted: it is written to the file, without a
//     sync, and read again at the next use. A checksum in memory shows that it is the same. The
//     file stays open, and flushes cover the chunk as before.
//   - If files are short, the file of a chunk is closed. It is synced first, because only a process
//     that has the file open is sure to hear that the kernel failed to write it.
//
// Such a chunk is not reconciled when it is used again. After a crash it is, like any other with
// the mark.
//
// When a process dies, its changes stay in the page cache. The next process can read them, but
// does not know which to flush. So Open syncs the whole file system once.
//
// After a failed sync, the kernel may have dropped the data, and the next sync would succeed
// without it. Such a chunk is poisoned: its changes and flushes fail with backend.ErrIO until the
// store is opened again or the chunk is deleted. Reads go on, and verify checksums. The next process
// drops the cached pages of such a chunk before it reads them (writeback.go).
//
// # Fencing
//
// While it is open, the store remembers the newest epoch of each volume. It checks the epoch of an
// operation under the chunk's lock. So once a newer open has looked at a chunk, no change of an
// older one can reach it.
//
// # Parts and goroutines
//
// Store only wires its parts together (newStore), and each part's type has its contract. A write goes from
// inline or queues to writer.write, through layers if its volume has snapshots.
//
// Try works on the caller's goroutine. It returns false rather than wait for the disk, or for a
// lock that is held during disk IO. Submit hands the operation to one of a fixed number of
// goroutines, which end with Close. All changes of a chunk go to the same writer, in sequence. Any
// reader may serve a read. Each volume has one flush at a time; flushes that arrive meanwhile
// share the next one. All queues are bounded, and Submit waits while its queue is full.
//
// Only one Store may use a directory at a time. The owner of the data directory sees to that.
package chunkstore
