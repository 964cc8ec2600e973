// Package raftlog is the log of all copysets on one disk. Every raft group of a chunkserver
// appends to the same segment files, and one sync serves all that wait. A Group is the
// raft.LogStore, raft.StableStore and raft.MonotonicLogStore of one copyset.
//
// # Durability
//
// StoreLogs and DeleteRange return when their records are queued, unless Options.Blocking is set. Before a caller
// promises anything that depends on these records, it must call Durable, AfterDurable or WaitDurable. Set and Delete
// return when their records are durable. The records of all groups become durable in the order in which they were
// queued.
//
// While the disk is full, the log waits for space; Group.Room lets followers stop before that. When a write or a sync
// fails for another reason, the log has failed permanently: it calls Options.Failed, calls that wait return
// backend.ErrIO, and the functions given to AfterDurable are never called.
//
// # Files
//
// A segment file gets its full size and space when it is made. When nothing in it is needed any
// more, it is used again under a new sequence number. One goroutine writes: it puts all that is
// queued into batches (format.go), writes each with one call, and syncs once. Open goes on in the
// newest segment, after it has wiped what a power cut left behind the last batch (resume.go). On a disk
// with sectors of 4096 bytes, each write covers whole sectors (sector.go); the format is the same.
//
// Open reads every segment that the newest header names. To keep that short, an idle or closing log begins a new
// segment once two of the named ones are spare. An Open that finds damage also begins a new segment. It first records
// the damaged groups in the mark (see Damage), because the new header no longer names a lost segment.
//
// The payload of a large entry may be in the places of the chunk store instead of its record (payload.go).
//
// # Size
//
// Segments are freed oldest first, so one group's old entry keeps all later segments in use. With the defaults:
//
//   - Above 512 MiB, the chunkserver makes that group take a raft snapshot (Log.Pinning), which leaves up to 16 MiB of
//     recent entries for lagging followers.
//   - Above 1 GiB, if three quarters are garbage, the log rewrites the entries of groups without a quorum at its end
//     (move.go).
//   - Files beyond 768 MiB are removed once they have been spare for 20 s (pool.go).
//
// The log outgrows these limits when raft snapshots lag, or when a group is stuck with more than 32 MiB of entries.
//
// # Damage
//
// An incomplete batch is the end of the log if a power cut may have torn it. If it had been durable, it is damage.
// Three sources say how far the log was durable: every later batch, the header of the next segment, and a file called
// the mark, which is written once a second and when the log becomes idle.
//
// The records of each group are numbered without gaps. Every segment, and the mark, begins with a roster: all groups
// and their numbers. This shows which groups have lost records. Where the roster cannot show that, all groups that may
// have lost some count as damaged. If the newest segment is missing, these are all of them.
//
// One case cannot be told apart: damage to the last batch, if the machine crashes within 100 ms of writing it, looks
// like a torn write. The batch is dropped, and Dropped reports that to its groups.
package raftlog
