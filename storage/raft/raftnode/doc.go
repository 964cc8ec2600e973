// Package raftnode runs one member of a raft group. It is the only place where this program starts
// hashicorp/raft: the replicas of copysets and the MDS both use a Node, and differ in their state machines.
//
// A Node configures the library, keeps errors of the log from it (it would panic), reports the phases of a
// leadership, moves it when package leadership says so, and changes the members.
//
// The library is not patched. contract_test.go lists everything that this program relies on and that the library does
// not promise, each with a test. Run it first when the library is upgraded.
//
// # Hazards of the library
//
// The Node and the links (package raftnet) work around these defects:
//
//   - LeadershipTransfer can block for ever, and raft then refuses all entries. Node.Transfer probes the
//     follower and sends it a TimeoutNow instead.
//   - The heartbeat handler races with raft's main goroutine, and can lower the term. The links never call it.
//   - After an installation of a raft snapshot, raft still uses the last index and term of the log that it has dropped.
//     A Node restarts raft after every installation, while the links hold requests back.
//   - Raft panics if it cannot store a vote or read an entry. On a full disk the log waits for space instead. After
//     other errors, raft is blocked until its links are closed (log.go).
//   - Raft reads entries for a follower while the log is compacted. The links refuse to send the placeholder for the
//     last compacted entry (raftnet.Placeholder).
//   - A follower rejects entries that it has compacted, so a leader that missed its acknowledgements may never get past
//     them. The Node checks whether the follower's last entry matches (transport.go).
//   - A follower installs a raft snapshot even if it has those entries, and so goes back. The Node asks first
//     (transport.go).
//   - A follower commits up to the end of its own log. The links limit the commit index to the entries that the request
//     has matched (raftnet/inbox.go).
//   - After a timeout, a leader sends the same entries again, so a follower behind a slow link may never catch up. The
//     links shrink its batches (raftnet/batchlimit.go).
//   - A leader ignores the newer term of a follower or learner that refuses it. The links pass that term to raft
//     (raftnet/transport.go).
//   - A replica refuses its vote to a voter that was added while it was away. The links admit an unknown candidate
//     whose log is newer (raftnet/newcomer.go).
//   - A candidate that began with a TimeoutNow never forgets the winner of its term, and refuses all pre-votes if that
//     winner fails at once. Its next pre-vote is answered with a newer term (candidacy.go).
//   - A candidate that has lost ignores TimeoutNow until its election timeout, which can be a minute. The links give it
//     a newer term, which makes it a follower (raftnet/votes.go, raftnet/campaign.go).
//   - A member that has the entry of its own removal neither campaigns nor votes for a shorter log. A copyset sends it
//     that entry only once it is committed (copyset/removal.go).
//   - A learner that alone has an entry of a new term can block all elections, and a learner can win an election after
//     a TimeoutNow (learners.go).
package raftnode
