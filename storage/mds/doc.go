// Package mds is the metadata server (MDS): the names, segments and leases of volumes, the recycle bin, and the records
// of front ends. Package store holds the data, package cluster decides about chunkservers and copysets, and package
// replicated runs the raft group of several MDS.
//
// An MDS implements backend.Meta and backend.Topology. It serves a cluster through a Server, or one machine from within
// the gateway's process (package embedded).
//
// # Transactions
//
// A method checks and changes what is stored in one short transaction, and the change is durable when it returns. Work
// that grows with a volume, such as PurgeDone, or that involves the copysets takes several.
//
// # Leases
//
// Each open of a volume gets a new epoch, which fences the earlier ones. With a LeaseTTL, an open excludes others only
// while it is renewed. Renewals are kept in memory: after a start, every open counts as renewed for one LeaseTTL. The
// name of a dead owner stays in the metadata until the next open.
//
// A gateway that stops while a volume is mapped leaves the lease open, so that nobody takes the volume during a reload.
// Its last renewal says that all its writes are complete (backend.Open.Drained), which spares its successor the fencing
// of a takeover. That too is kept in memory only, so after a failover of the MDS the successor fences.
//
// # Repeated requests
//
// A client repeats a call if the answer was lost. A call that must not happen twice has a request id (WithRequest). Its
// outcome is stored with the change, so that a repetition gets the same answer, even after a crash.
//
// # Restores
//
// Restored metadata lack what happened after their backup. Gateways that still have a volume open hand back what they
// know (resume.go, adopt.go). An inventory compares the rest with the copysets (inventory.go, account.go), and volumes
// that differ are marked so that they fail instead of reading zeros (incomplete.go). Until an operator accepts the
// restore (restore.go, giveup.go), purges, snapshots, rollbacks and moves are refused.
//
// # Moves
//
// A volume moves to another pool segment by segment (move.go). Each segment gets a copy with new chunks, which a
// gateway fills from snapshots (copies.go). The MDS then switches the segment to its copy, fences the old chunks
// (spare.go), and deletes them when the move has ended (waste.go).
package mds
