// Package gateway has the exports: the open volumes, by the names that clients know. It lends
// front ends the memory for payloads, and counts and limits what clients do. NBD and iSCSI
// share the exports. So a volume is open once however many clients use it, and a flush on one
// connection covers writes that were acknowledged on another.
//
// # Life of an export
//
// Every use of a volume is an attachment (attach.go), and each connection of its client has a handle. The first
// attachment opens the volume, and the last Release flushes and closes it. A front end finishes its requests before it
// releases, and all front ends stop before Close.
//
// In a cluster another gateway may have the volume. Then the export is in standby (standby.go): its clients read, and
// the first write takes the volume over. When another gateway takes a volume over, the clients that have not written go
// back to standby, and the others are fenced once that gateway lets a client write (ownership.go). A front end that
// needs the volume for itself waits for it (follow.go). docs/design/attachments.md has the rules.
//
// # Memory
//
// Payloads are in Buffers. Handle.Buffer waits until the limits of client, volume and gateway
// allow one more, and Buffer.Release returns it. Nothing else on the way of a request grows
// with load.
package gateway
