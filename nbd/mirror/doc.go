// Package mirror keeps read-only copies of volumes in another store up to date, and switches their roles.
//
//	primary (send.go)                       secondary (receive.go)
//	  offer: the round, and all snapshots ─►  checks that it continues what is shown
//	                                       ◄─ its own snapshots
//	  for each snapshot that it lacks:
//	    begin: since which one ────────────►  makes the volume equal to that one
//	    changed blocks, checkpoints ───────►  writes them
//	    seal ──────────────────────────────►  makes a snapshot with the same name and time
//	  publish ─────────────────────────────►  shows the round, for all volumes at once
//
// A round that fails by its contents is discarded and replaced (plan.go). Between rounds, both sites check their addresses
// (check.go).
//
// Each site has a pairing.Record. Whoever works on it, for a round or a command, is its one worker (worker.go). The epochs
// of the volumes fence the writes of a former worker, and the version of the record fences all else.
//
// docs/design/mirrors.md has the reasons.
package mirror
