// Package pb has the protocols between the processes of a cluster.
//
// Control calls use unary gRPC: chunk.proto is the service of the chunkservers and mds.proto that of the MDS, with the
// generated code beside them. Block IO travels as frames on a Stream: frame.go has their layouts, and dataconn.go
// carries them on a separate connection to the same port. Within one machine, that connection is local (local.go).
//
// # The stream of a client and a chunkserver
//
// The client's first frame is HELLO, and so is the server's answer; both carry the
// version, and either side ends the stream when it does not speak the other's. Then
// the client sends GRANT, OP, ASK and CANCEL in any order and number, and the server REPLY,
// ROUTE and OFFER. Every OP is answered by exactly one REPLY, cancelled ones included,
// unless the stream ends first; replies come in any order. A client may have as many
// operations in flight as it likes; the server refuses those beyond its limits with
// StatusOverload.
//
// # Trust
//
// Every decoder checks the exact length, the limits before it allocates, and that reserved bytes are zero. A frame that
// breaks a rule ends the stream. Whether an operation's values make sense is checked later, by backend.Op.Check at the
// boundary of the store.
//
// # Conversion
//
// VolumeOf converts a backend.VolumeInfo to its message, and the message's ToBackend converts it
// back. The other types have the same pair of functions.
//
// # Errors
//
// status.go is the one table between package backend's errors and what goes over
// the wire, in frames and in gRPC statuses alike.
package pb
