// Package replicated keeps the metadata of a cluster on several MDS: a raft group whose state machine is the metadata
// file (store.State). A single MDS is a group of one.
//
// # Terms
//
// Each leadership passes a store.Store of its own to Options.Begin, once all entries of earlier terms are applied. When
// the leadership ends, the Store fails with backend.ErrClosed, and the function that Begin returned is called. So no
// leader acts on what an earlier one kept in memory.
//
// An Update runs on the leader. The resulting key changes, not the function, go into the log, in one entry with those
// of concurrent Updates. It returns when a majority has the entry on disk and the leader's file has applied it. If the
// leadership ends meanwhile, the outcome is unknown: it returns ErrClosed, and the client asks the next leader with the
// same request id.
//
// A View reads the leader's file, and succeeds only if the leader holds its lease afterwards: see package raftnet.
//
// # Members
//
// A member is a directory with a metadata file and a log. The log also holds its identity, with an id that is never
// reused. A new member copies the file from another one, follows as a learner, and gets a vote when that makes the
// number of voters odd. If the leader dies between the two promotions that this takes, the others may have to wait for
// its return.
//
// A member copies the file again if it lacks entries that the others have dropped, or if its file differs from the
// leader's: every entry carries a hash of the state that it applies to.
//
// Raft and gRPC share a port (Split), and the raft configuration holds the addresses, so one member's address is all
// that a new one needs.
//
// # Goroutines
//
// The raft node begins and ends leaderships. runWatch and runSpace watch the disk and the log, runJoin obtains the
// member's vote, runSeek finds members that have moved, runMissing detects another group, and runWipe overwrites old
// secrets. Close ends them all.
package replicated
