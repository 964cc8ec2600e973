// Package multipath lets every gateway serve every unit of an iSCSI target or an NVMe subsystem, although only one
// gateway owns the unit's volume. The other gateways forward whole commands to that owner.
//
//	host ─► Session ─► Lane ─► Path ─┬─► order ─► the front end executes the command
//	                                 └─► link ─► the owner's Lane for that host ─► its Path ─► order ─► its front end
//
// # One unit
//
//   - A Path is one gateway's access to a volume (path.go). It opens the volume when it may (ownership.go, failover.go),
//     and decides whether commands are executed here, forwarded, held or refused (routing.go).
//   - A Lane is one session's use of a path (lane.go). A session at another gateway has a second lane at the owner.
//   - A Call is one command on a lane (call.go).
//   - The owner refuses late writes (order.go, session.go) and outdated hosts (entry.go).
//
// # Several gateways
//
// A Node holds the paths of one protocol (node.go). It finds the other gateways through their Portals (portals.go), and
// keeps one link to each. On that link it learns at once which units the other gateway owns, and gets a heartbeat every
// 200 ms (peer.go), so forwarding needs no MDS. The node also serves the commands that others forward (inbound.go), and
// moves units to them (moves.go, handover.go). The nodes of a gateway share the listener of its Mesh (mesh.go).
//
// # Memory
//
// Commands that a gateway forwards use at most half of its buffers, so two gateways that forward to each other cannot
// deadlock. The owner's reader never waits for memory: it declines the command, and the other gateway sends it again.
//
// # Locks
//
// Path.mu is taken before Node.mu and before order.mu.
//
// docs/design/paths.md has the reasons for this design.
package multipath
