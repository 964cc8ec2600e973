// Package mirror keeps read-only copies of volumes in another store up to date, and switches the roles of the two sites.
//
// # Rounds
//
// In a round, the primary takes a snapshot of all volumes of the mirror, which are its members. It sends what has
// changed since the newest snapshot that both sites have. The secondary writes that into its volumes, but shows clients
// the snapshot of the last complete round.
//
//	primary (send.go, transfer.go)          secondary (accept.go, receive.go)
//	  offer: the round, and all snapshots ─►  checks that it continues what is shown
//	                                       ◄─ its own snapshots
//	  for each snapshot that it lacks:
//	    begin: since which one ────────────►  makes the volume equal to that one
//	    changed blocks, checkpoints ───────►  writes them
//	    seal ──────────────────────────────►  makes a snapshot with the same name and time
//	  publish ─────────────────────────────►  shows the round, for all volumes at once
//
// Data is acknowledged only at a checkpoint, for which the secondary flushes. An interrupted round resumes at its last
// checkpoint. Nothing is compressed, but zeros are sent only as ranges. A round that fails because of a damaged block or
// a full secondary is discarded and replaced (plan.go).
//
// If nothing has changed, a round makes no snapshot, and only advances the time of the last one. No snapshot is made
// while the other site is unreachable either, so an outage keeps at most two snapshots of rounds. Between rounds, both
// sites check their addresses of each other (check.go).
//
// # Workers
//
// Each site has a pairing.Record. The one round or command that may change it is its worker (worker.go). The epochs of
// the volumes fence the writes of a replaced worker, and the version of the record fences everything else. A command or
// an arriving round replaces the present worker at once. Only a gateway that wants to send a scheduled round waits until
// the worker's heartbeat has stopped (service.go). Rounds are not tasks, because one every minute would bury the users'
// tasks in the list.
//
// docs/design/mirrors.md has the reasons for this design.
package mirror
