// Package places lets a chunkserver write a large payload to its disk once, instead of once to the raft log and
// once more to the chunk.
//
// A place is 64 KiB in one of the files of a Pool, which have 64 MiB each. The raft log writes the aligned part of a
// large write to free places, and its record has only their numbers and checksums (Payload). To apply the entry, the
// chunk adopts the places: its Map points to them, and no data moves. File implements disk.File on top of the map, so
// scrub, repair, catch-up and layers are unaware of it.
//
// The chunk's own file is called its home. Small writes and the data of a catch-up go there, or to places that the
// chunk has already.
//
// # Holders
//
// A holder of a place is a log entry or a map that refers to it. The pool counts the holders in memory only, because a
// stored count would need a journal of its own. After a start, they are counted again from the log and from the maps of
// all chunks. Until that is complete, new payloads stay in the log.
//
// Three rules make this safe:
//
//  1. A payload is durable before the record that names it is written. So a power cut cannot tear the payload of a
//     record, and a payload that does not match its checksums is damaged.
//  2. Only the sole holder of a place changes it. So a place that the log names stays as it is, and a replay can
//     adopt it again. To write to such a place, a chunk first copies it home, into its own file. To trim a part of
//     it, the chunk masks that part (Masks).
//  3. A holder releases a place only when no crash can bring its reference back: the log when the deletion of the
//     entry is durable, a chunk when its new map or the removal of its file is durable. So nothing on the disk
//     points to a place that has been reused for other data.
//
// # Space
//
// A free place that still has its disk blocks is a spare. Payloads go to spares first, because overwriting them changes
// no metadata of the file system. The pool returns the blocks of spares beyond spareBytes to the file system, and of
// all spares when it is idle or the disk is full. A partial trim punches a hole into its place as soon as the chunk is
// the sole holder.
//
// # Failures
//
// After a failed fsync of a file of places, the flushes of all chunks with unsynced changes in it fail. Nothing more is
// written to such a file, nor to one that lacks a held place (extent.go).
//
// bugs_test.go breaks each of the three rules, and checks that the power cuts of powercut_test.go detect that.
package places
