// Package replicated keeps the metadata of a cluster on several MDS: a raft group whose state
// machine is the metadata file (store.State).
//
// # Terms of office
//
// Each leadership gives Options.Begin a store.Store of its own, once everything that was
// acknowledged before is applied. When the leadership is over, the Store fails with
// backend.ErrClosed, and the function that Begin returned is called. So nothing that was kept in
// memory by one leader is believed by the next.
//
// An Update runs on the leader. What it changes, not the function, goes through the log, together
// with what other Updates change at the same time. It returns when a majority has that on disk and
// the leader's file has it too. A leader that was deposed commits nothing. If the leadership ends
// meanwhile, the outcome is unknown: ErrClosed, and the caller asks the next leader, with the same
// request id.
//
// A View reads the leader's file, and succeeds only if the leader has its lease after it: see
// package raftnet.
//
// # Members
//
// A member is a directory with a metadata file and a log. Its id, for ever, and its identity are
// in the log. A new one pulls the file from another member, follows as a learner, and gets a vote
// when that makes the number of voters odd. One that lacks entries which the others have dropped
// pulls the file again, and so does one whose file differs from the leader's: every entry carries a
// hash of the state that it was made for.
//
// # Goroutines
//
// The raft node begins and ends leaderships, runWatch looks after the disk and the log, and runJoin
// sees to it that the member has its vote. Close ends them.
package replicated
