// Package target is the iSCSI front end of a gateway: portals that accept
// connections, the sessions on them, and the way of a command from the socket to
// its logical unit and back.
//
//	socket ─► stream.Input ─► transmit ─► scsi.Unit.Plan ─► [Data-Out] ─► Try / Execute
//	            (reader goroutine: transmission.go, command.go, write.go)        │
//	socket ◄─ stream.Output ◄─ sender (answer.go) ◄─ batch ◄─ done at once ◄─────┤
//	                              ▲                                              │
//	                              └───── writer goroutine ◄── CommandDone ◄──────┘
//
// The way to the volume:
//
//	session ─► lun ─► unit (scsi.Unit) ─► gateway.Handle ─► volume
//
// A lun is a unit as one session sees it: its number, and the nexus between the two. All
// sessions that see a volume share its unit. The unit is open while there are any, or a
// SANITIZE goes on (units.go). It has a handle of the volume, unless another gateway has that and
// gets its commands (route.go, guests.go). The handle is released after the last command on it, which the unit
// counts; memory that is lent to commands keeps nothing open.
//
// A session is one connection (MaxConnections is 1, ErrorRecoveryLevel 0): its
// reader goroutine does everything that does not wait, and answers it in batches;
// its writer (stream.Writer), which starts with the first command that waits, sends the
// rest. Serial numbers are stamped as PDUs go out, so the order on the wire is that
// of StatSN.
//
// # Contract
//
//   - The reader never waits for memory, so that pings and task management are answered
//     while the volume stalls. Commands without memory wait in a queue. For unsolicited data
//     memory is reserved, up to a bound for all sessions, beyond which commands end with TASK
//     SET FULL (room.go). Commands of more than maxPiece are executed in pieces (pieces.go).
//   - A command keeps its place in the command window until its answer is sent.
//   - After a session reinstatement, no command of the old session takes effect after one of
//     the new session: the unit delays the new ones until the old ones are over.
//   - When a change of the persistent reservations has succeeded, the gateway that has the
//     volume enforces it, whichever gateway got the command (enforce.go).
//   - A session sees the units that registry.Target.Sees allows, also when these change.
//
// Clauses are of RFC 7143 unless something else is said.
package target
