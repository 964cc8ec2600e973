// Package chunkstore keeps chunks as files in one directory on one disk. It implements
// backend.Chunks.
//
// # Layout
//
// A chunk is one sparse file. Its name is its id in 16 hex digits. The files are spread over 256
// subdirectories by the low byte of the id. A file has a header of one sector, a table with the
// checksum of every 4 KiB block, a seal, and the data. format.go has the layout.
//
// # Durability
//
// The store behaves like a disk with a volatile write cache. A change (a write, trim or zeroing) goes to the page cache
// and is acknowledged; a flush or FUA syncs it. A block and its checksum reach the disk in any order, so after a crash
// a mismatch need not be damage. The dirty mark in a chunk's header says whether that can be the case:
//
//   - The mark is durable before the first change to a clean chunk. A new chunk has the mark from the start, and may
//     vanish in a crash until its first flush.
//   - While the mark is set, writes need no sync of their own. A flush need not write the checksums, because they can
//     be computed from the blocks. There are exceptions: blocks of zeros that have disk space, blocks that are new in a
//     layer, and all blocks of a replica.
//   - The mark is cleared when the chunk has been idle for Options.CleanAfter, and at Close. Data and table are synced
//     first. This is called cleaning the chunk.
//   - A chunk that has the mark after a crash is reconciled (check.go): a block that does not match its checksum gets a
//     new one. Each block is checked when it is first needed, or else in the background. The shadow (shadow.go) and the
//     list of suspect blocks (suspect.go) keep damage from being accepted in this way. Flushed data survives the crash.
//     A block that was changed after its last flush has its old content, its new content, or a mix of old and new
//     sectors.
//   - In a chunk without the mark, every mismatch is damage, and is reported as backend.ErrChecksum.
//
// With Options.Intents, a flush that would take several syncs writes the changed blocks to a log instead
// (intentlog.go). After a power cut, Open replays that log before any other use of the chunks (intent_replay.go).
//
// # Age
//
// A missing file would read as zeros, and an old copy of a file has matching checksums. To detect both, each file has
// an age: a generation number that grows with each dirty mark (age.go). A caller that knows which files must exist, and
// their ages, passes them to Expect. With Options.Manifest, the store keeps that list itself (manifest.go).
//
// # Snapshots
//
// With Options.Layers, which is used on one machine, the store implements snapshots itself. A volume with snapshots has
// versions, and each of its chunks has one file, a layer, for each version in which it was written (stack.go). A
// snapshot reads each block from the newest layer that has it and is not newer than the snapshot. So taking a snapshot
// copies nothing, and its data is never overwritten.
//
// The metadata record the versions, and SetVersions passes them to the store. All volumes of one call switch to their
// new versions at the same moment, without pausing changes. Merge frees the data that no snapshot needs any more
// (merge.go), and a rollback links versions (links.go). Operations on volumes that never had a snapshot do not look at
// layers.
//
// After a power cut, a block that is new in a layer must be there completely or not at all, because its missing sectors
// would read as zeros instead of the older data. ext4 (with data=ordered, the default), XFS and btrfs guarantee that:
// newly allocated space becomes part of a file only when its data is on the disk.
//
// # Places
//
// On a chunkserver, the raft log writes large payloads to the files in the subdirectory places, and a chunk adopts them
// instead of writing them again (adopt.go). Package places hides that below disk.File.
//
// # Memory and files
//
// Up to Options.MaxOpenChunks chunks stay open, and their tables share Options.TableMemory. Eviction does not clear the
// dirty mark, which would take three fsyncs:
//
//   - If memory is short, the table of a chunk is evicted: it is written to the file, without a sync, and read again at
//     the next use. A checksum that stays in memory verifies it. The file stays open, and flushes cover the chunk as
//     before.
//   - If file descriptors are short, the file of a chunk is closed. It is synced first, because Linux is only sure to
//     report a failed writeback to a process that has the file open.
//
// An evicted chunk is not reconciled when it is used again, except after a crash.
//
// # Restarts and failed syncs
//
// When a process dies, its changes stay in the page cache. The next process can read them, but does not know which
// files to flush. So Open syncs the whole file system once.
//
// After a failed sync, the kernel may have dropped the data, and the next sync would succeed without it. So the chunk
// is poisoned: its changes and flushes fail with backend.ErrIO until the store is opened again or the chunk is deleted.
// Reads continue, and verify checksums. The next process drops the cached pages of a dirty chunk before it reads them
// (writeback.go).
//
// # Fencing
//
// While it is open, the store remembers the newest epoch of each volume, and refuses older ones. It checks the epoch of
// an operation under the chunk's lock. So once an operation with a newer epoch has accessed a chunk, no change with an
// older one can reach it.
//
// # Parts and goroutines
//
// Store only wires its parts together (newStore), and each part's type documents its contract. A part uses only parts
// further down in this list, except that eviction calls back into the chunkCache:
//
//   - inline, queues, smallReads and flusher run operations: on the caller's goroutine, on workers, as asynchronous
//     reads, and in flush runs.
//   - scrubber reads, verifies and marks single blocks for replicas.
//   - layers picks and merges the layers of volumes with snapshots.
//   - writer changes the data and the table of one chunk.
//   - dirtyMarks sets and clears the mark, space keeps the reserve, and writeBehind starts writeback early.
//   - chunkCache loads, locks, evicts and removes chunks. Its inspector finds files that are missing or cut short.
//   - recovery recomputes checksums after a crash.
//   - intentKeeper creates, empties and removes the file of the intent log.
//   - syncer makes one chunk durable, or poisons it.
//   - intentLog appends and commits records.
//   - tableCache and openFiles keep tables and descriptors within their limits.
//   - directory, index and manifest know which files exist, and which must exist.
//
// A write goes from inline or queues to writer.write, through layers if its volume has snapshots. It may have any
// offset and length. The store merges a partial block under the chunk's lock, which costs a read, but saves the gateway
// a lock and a round trip.
//
// A chunk has two locks, sync and mu (see chunk). "Both locks" in a comment means these two.
//
// Try works on the caller's goroutine. It returns false rather than wait for the disk, or for a
// lock that is held during disk IO. Submit hands the operation to one of a fixed number of
// goroutines, which end with Close. All changes of a chunk go to the same writer, in sequence. Any
// reader may serve a read. Each volume has one flush at a time; flushes that arrive meanwhile
// share the next one. All queues are bounded, and Submit waits while its queue is full.
//
// Only one Store may use a directory at a time. The caller ensures that, with the lock file of its data directory.
package chunkstore
