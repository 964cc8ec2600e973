// Package raftlog is the log of all copysets on one disk. Every raft group of a chunkserver
// appends to the same segment files, and one sync serves all that wait. A Group is the
// raft.LogStore, raft.StableStore and raft.MonotonicLogStore of one copyset.
//
// # Durability
//
// StoreLogs and DeleteRange return when their records are queued, unless Options.Blocking is set.
// Whoever promises something that rests on these records first asks Durable, AfterDurable or
// WaitDurable. Set and Delete return when their records are durable. The records of all groups
// become durable in the order in which they were queued.
//
// While the disk is full, the log waits for space; Group.Room lets followers stop before that.
// When a write or a sync fails for another reason,
// the log has failed for good: it calls Options.Failed, calls that
// wait return backend.ErrIO, and the functions given to AfterDurable are never called.
//
// # Files
//
// A segment file gets its full size and space when it is made. When nothing in it is needed any
// more, it is used again under a new sequence number. One goroutine writes: it puts all that is
// queued into batches (format.go), writes each with one call, and syncs once. Open goes on in the
// newest segment, after it has wiped what a power cut left behind the last batch (resume.go). On a disk
// with sectors of 4096 bytes, each write covers whole sectors (sector.go); the format is the same.
//
// Open reads every segment that the newest header names, so an idle or closing log begins a new segment once two of
// these are spare. So does an Open that finds damage, which first notes the damaged groups in the mark, because the
// new header no longer names a lost segment.
//
// The payload of a large entry may be in the places of the chunk store instead of its record (payload.go).
//
// # Damage
//
// A batch that is not whole is the end of the log if a power cut may have torn it. If it had been
// durable, it is damage. Three places say how far the log was durable: every later batch, the
// header of the next segment, and a file called the mark, which is written once a second and when
// the log becomes idle.
//
// The records of each group are numbered without gaps. Every segment, and the mark, begins with a
// roster: all groups and their numbers. This shows which groups have lost records. Where it does
// not, all groups that may have lost some count as damaged. If the newest segment is missing, these
// are all of them.
//
// One case cannot be told apart: damage to the last batch, if the machine crashes within 100 ms of
// writing it, looks like a torn write. The batch is dropped, and Dropped tells its groups so.
package raftlog
