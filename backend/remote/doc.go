// Package remote is the client of a cluster: Meta talks to the MDS, and Chunks to the chunkservers.
//
// # Chunks
//
// Chunks keeps Options.Streams data connections to each chunkserver (package pb). They are made at first use, and
// redialled for as long as the server is in use. Deep reads get more (sidechannel.go), and a server on this machine
// gets a local one (local.go). Other calls use gRPC.
//
// Chunks sends each operation once, to the server that the operation names, and never retries it. The caller decides
// who leads and what to do about an operation without an answer, with the help of the servers' reports (Watch, Ask).
// For reads, ChooseReader says which replica is nearest or fastest (readers.go).
//
// Submit never waits for a chunkserver. It copies a write's payload, so that the operation can be cancelled while a
// server hangs in the middle of it, and then sends or queues the frame. Beyond Options.MaxOps and MaxBytes it completes
// the operation with ErrOverload.
//
// A broken connection is noticed at once, by its end or by a refused dial. Everything in flight on it then completes,
// with ErrOutcomeUnknown if it may have been sent and with ErrUnreachable if it was not. A server that hangs is noticed
// here only after 12 s; until then its operations wait, unless the caller cancels them.
//
// # Goroutines
//
// Each server has a goroutine that dials, and each stream has a sender and a receiver. All end with Close. Completions
// run on the receiver, on the goroutine that noticed the end of a connection, or on the caller's own.
package remote
