// Package state is the replicated state of a copyset, without the content of its chunks. It does no IO and reads no
// clock, so replicas that apply the same commands have the same state.
//
// A Command is one raft entry (command.go, layerformat.go). A Machine applies it to three tables, and adds the
// operations on chunk files that follow from it to Writes, for its caller to carry out:
//
//   - Volumes has each volume's epoch, which fences former owners, and its sessions, which make retries idempotent.
//   - Chunks has the chunks that exist.
//   - Layers has the snapshots of volumes, and which layer of a chunk has which block (stack.go).
//
// A State is the three tables as of one entry, as a raft snapshot stores them.
package state
