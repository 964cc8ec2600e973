// Package multipath lets every gateway serve every unit of an iSCSI target or an NVMe subsystem, though only one owns its volume.
//
//	host ─► Session ─► Lane ─► Path ─┬─► order ─► the front end executes the command
//	                                 └─► link ─► the owner's Lane for that host ─► its Path ─► order ─► its front end
//
// A Path is one gateway's way to a volume (path.go). It opens the volume when it may (ownership.go), and decides whether
// commands are executed here, forwarded, held or refused (way.go). A Lane is one session's use of a path (lane.go), and a
// Call is one command on it (call.go). The owner keeps late writes out (order.go, session.go),
// and outdated hosts (entry.go).
//
// A Node has the paths of one protocol (node.go). It finds the other gateways through their Portals, learns what they own
// (peer.go), serves what they forward (visits.go), and gives units to them (moves.go). The nodes of a gateway share the
// listener of its Mesh. docs/design/paths.md has the reasons.
package multipath
