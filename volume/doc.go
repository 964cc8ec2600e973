// Package volume serves block requests on a volume. It cuts each request into operations on
// chunks, sends them to the backend, and completes the request.
//
// The stages of a request (details in aio.go):
//
//	Try ── one chunk, nothing to wait for: served on the caller ────┐
//	                                                                ▼
//	Submit → throttle ─┬→ aio queue → split → dispatch ─┬→ backend.Chunks
//	         (QoS only)└─ shortcut: one known chunk ────┘
//
// The shortcut sends a request that needs no split on the caller's goroutine, and
// curve_volume_shortcut_requests_total counts it. Other requests are queued, bounded by permits.
// Split cuts them into pieces, and each dispatch worker sends those of its copysets.
//
// On backend.Replicas, a router stands between dispatch and backend (internal/route), which
// finds the leaders and retries. Another gateway may take the volume at any time: lease.go shows
// what the volume may do without asking the cluster, and question.go how requests wait for
// an answer. Volume only wires its parts together (assemble), and each part's type has its contract.
// docs/design/volume.md has the reasons.
//
// # Contract
//
//   - Every request completes exactly once: Try returns true, or Done is called.
//   - Requests that are in flight together take effect in any order. A request sees the
//     effect of every request that was complete before it was submitted.
//   - A flush covers every change that was acknowledged before it was submitted, on any
//     connection.
//   - A front end acquires a permit from Limits before it allocates memory for a request's
//     payload, and releases it with the memory. So memory is bounded, and a client that
//     sends too much has to wait.
//   - Close refuses new requests, waits for those in flight, flushes, and closes the lease.
//   - On replicas, a change of leader is never an error. Requests wait for the new leader
//     for up to Options.Deadline. Once another gateway has opened the volume (Lost), every
//     request fails with backend.ErrStaleEpoch. A change that was given up never takes
//     effect after a later, acknowledged change of the same blocks.
//
// Reads of unallocated space return zeros without IO. Writes allocate. A volume may grow,
// and its limits change, while it is open (ApplyUpdate). A clone reads from its source what
// it has not changed (clone.go), under the same contract.
package volume
