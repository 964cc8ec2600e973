// Package raftnode runs one member of a raft group. It is the only place where this program starts
// hashicorp/raft: the replicas of copysets and the MDS both use a Node, and differ in their state machines.
//
// A Node configures the library, keeps errors of the log from it (it would panic), reports the phases of a
// leadership, moves it when package leadership says so, and changes the members.
//
// The library is not patched. contract_test.go lists everything that this program relies on and that the
// library does not promise, each with a test. Run it first when the library is upgraded. Three parts of the
// library are avoided:
//
//   - LeadershipTransfer can block for ever, and raft then refuses all entries. Node.Transfer probes the
//     follower and sends it a TimeoutNow instead.
//   - The heartbeat handler races with raft's main goroutine, and can lower the term. The links never call it.
//   - After an installation of a raft snapshot, raft still uses the last index and term of the log that it
//     has dropped. A Node restarts raft after every installation.
package raftnode
