// Package target is the iSCSI front end of a gateway. It has the portals that accept connections, the sessions on them,
// and the route of a command from the socket to its logical unit and back.
//
//	socket ─► stream.Input ─► transmit ─► scsi.Unit.Plan ─► [Data-Out] ─► Try / Execute
//	            (reader goroutine: transmission.go, command.go, write.go)        │
//	socket ◄─ stream.Output ◄─ sender (answer.go) ◄─ batch ◄─ done at once ◄─────┤
//	                              ▲                                              │
//	                              └───── writer goroutine ◄── CommandDone ◄──────┘
//
// A command reaches the volume through these types:
//
//	session ─► lun ─► unit (scsi.Unit) ─► gateway.Handle ─► volume
//
// A lun is a unit as one session sees it: its number, and the nexus between the two. All sessions that see a volume
// share its unit, which stays open while it has a session or a SANITIZE runs (units.go). The unit has a handle of the
// volume, unless another gateway owns the volume and the commands are forwarded there (route.go, remotesession.go). The
// handle is released after the last command on it. Memory that is lent to commands keeps nothing open.
//
// A session is one connection (MaxConnections 1, ErrorRecoveryLevel 0). Its reader goroutine executes everything that
// need not wait, and sends those answers in batches. Its writer (stream.Writer) starts with the first command that
// waits, and sends the other answers. Plain reads and writes need no goroutine and no allocation. Serial numbers are
// assigned as PDUs go out, so the order on the wire is that of StatSN.
//
// # Contract
//
//   - The reader never waits for memory, so pings and task management are answered while the volume stalls. Commands
//     without memory wait in a queue. Unsolicited data gets memory from a reserve that all sessions share; when that is
//     full, commands end with TASK SET FULL (room.go). Commands larger than maxPiece are executed in pieces (pieces.go).
//   - A command keeps its slot in the command window until its answer is sent.
//   - An abort or a reset is answered only when none of the commands that it ends is still executing (manage.go).
//   - After a session reinstatement, no command of the old session takes effect after one of the new session. Each unit
//     delays the new commands until its old ones have ended, so a stalled volume does not block the others.
//   - Once a change of the persistent reservations has succeeded, the gateway that owns the volume enforces it,
//     whichever gateway received the command (enforce.go).
//   - A session sees the units that registry.Target.Sees allows, and follows changes to them.
//
// Clause numbers refer to RFC 7143 unless another standard is named.
package target
