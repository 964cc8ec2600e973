// Package places lets a chunkserver write a large payload to its disk once, instead of once to the raft log and
// once more to the chunk.
//
// A place is 64 KiB in one of the files of a Pool. The raft log writes the aligned part of a large write to free
// places, and its record has only their numbers and checksums (Payload). To apply the entry, the chunk adopts the
// places: its Map points to them, and no data moves. The map is below disk.File (File), so that scrub, repair,
// catch-up and layers do not know of it.
//
// # Holders
//
// The pool counts the holders of each place, in memory only. A holder is an entry of the log or a map. After a
// start, the holders are found from the log and from the maps of all chunks. Until that is complete, new payloads
// stay in the log.
//
// Three rules make this safe:
//
//  1. A payload is durable before the record that names it is written. So a power cut tears no payload of a
//     record, and a payload that does not match its checksums is damaged.
//  2. Only the sole holder of a place changes it. So a place that the log names stays as it is, and a replay can
//     adopt it again. To write to such a place, a chunk first copies it home, into its own file. To trim a part of
//     it, the chunk masks that part (Masks).
//  3. A holder releases a place only when no crash can bring its reference back: the log when the deletion of the
//     entry is durable, a chunk when its new map or the removal of its file is durable. So nothing on the disk
//     points to the data of somebody else.
//
// # Space
//
// A free place that still has disk blocks is a spare. Payloads go to spares first, because overwriting them changes
// no metadata of the file system. The pool gives the blocks back beyond spareBytes, and all of them when it is
// idle or the disk is full. A partial trim punches a hole into its place, as soon as the chunk is the sole holder.
package places
