// Package attach has the rules for who may read and write a volume. Every use of a volume is an attachment: a block
// device, an NBD client, a guest, a unit of a target, a task or a program that uses the library.
//
//   - A front end describes its client in a Request, and gateway.Gateway.Attach makes the attachment.
//   - State.After has the table of an attachment's state transitions.
//   - A client that has written keeps a Stamp. When it returns to its volume, the WriterHistory decides whether another
//     writer has had the volume since, in which case the client is outdated for good.
//   - A client that cannot keep a stamp is a Writer. The Book lists it until it disconnects in an orderly way, and
//     every new writer marks it as outdated there.
//   - Gateways report their attachments to the Registry, so that nobody removes a volume under a client elsewhere.
//   - Retry is the loop in which an attachment waits for its volume.
//
// docs/design/attachments.md has the reasons.
package attach
