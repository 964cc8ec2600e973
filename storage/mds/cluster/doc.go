// Package cluster knows the chunkservers of a cluster and decides which of them hold
// which copyset.
//
// The registered servers and the wanted peers of each copyset are stored. What servers say in
// their heartbeats is kept in memory: after a start, the next heartbeats say it again. There
// are no goroutines and no timers. The state of a server follows from the time of its last
// heartbeat, and heartbeats make the scheduler run.
//
// # Decisions
//
// Decisions are functions of a view, which is all that is known of the cluster at one moment:
// which replicas and leaderships move (package schedule), where new chunks go (chunks.go), and what
// each server is told to do (instructions.go).
//
// # Instructions
//
// An instruction describes how a copyset shall be, not the steps towards it: a lost one does
// no harm, since the next heartbeat brings it again. The dangerous part is Wipe, after which a
// replica has forgotten its votes. A replica is wiped only after a majority of its group has
// confirmed that it is no member any more. This relies on three rules for chunkservers:
//
//   - A leader follows only instructions that arrived since it leads.
//   - It removes no member, except those in Rebuild, before all Peers are voters. It adds no
//     server that is in Rebuild.
//   - Of the answers to two heartbeats, the one to the later heartbeat counts.
package cluster
