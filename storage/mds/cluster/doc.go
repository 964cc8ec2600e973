// Package cluster tracks the chunkservers of a cluster, and decides which of them hold which copyset.
//
// The registered servers and the peers of each copyset, which are the servers that should hold it, are stored. What
// servers report in heartbeats is kept in memory, because the next heartbeats repeat it after a start. The package has
// no background goroutines or timers of its own: the state of a server follows from the time of its last heartbeat, and
// heartbeats make the scheduler run.
//
// # Decisions
//
// Decisions are functions of a view, which is all that is known of the cluster at one moment: which replicas and
// leaderships move (package schedule), where new chunks go (chunks.go), and what each server is told to do
// (instructions.go).
//
// # Instructions
//
// An instruction describes the target state of a copyset, not the steps towards it. A lost instruction does no harm,
// because the answer to the next heartbeat repeats it. The dangerous part is Wipe, after which a replica has forgotten
// its votes. A replica is wiped only after a majority of its group has confirmed that it is no longer a member. This
// relies on three rules for chunkservers:
//
//   - A leader follows only instructions that arrived since it leads.
//   - It removes no member, except those in Rebuild, before all Peers are voters. It adds no server that is in
//     Rebuild.
//   - Of the answers to two heartbeats, the one to the later heartbeat counts.
//
// # Status
//
// A copy can take hours, during which the new peer has no data. So the status, Maintain, Forget and Recover use the
// reported voters, not the peers. Reports lag: a dead server may appear to lead for Options.UnstableAfter, and without
// a leader, restarted replicas may report outdated voters. Failover hides faults from clients, so chunkservers report
// their own trouble, and gateways report what does not answer them (progress.go).
//
// # Old metadata
//
// An MDS may have been started on an old copy of the metadata, or replaced by another. It finds out from the
// chunkservers (age.go, rivals.go), and issues no ids until enough of them have confirmed it (witnesses.go).
package cluster
