// Package vhost serves volumes to virtual machines on the same host, as vhost-user-blk devices.
//
// A client, such as QEMU, connects to a unix socket and shares the guest's memory. The socket then carries only control
// messages. The guest puts its requests into virtqueues in that memory, and one goroutine for each queue serves them.
//
// Neither the guest nor the client is trusted. Payloads are copied, each descriptor is read once, and a fault in the
// shared memory ends only that connection. Requests in flight are recorded in the in-flight area, shared memory that
// the client keeps, so the next gateway serves them again after a crash.
//
// A Socket is the listener for one disk. Each client has a conn, whose goroutine answers its messages, and a device
// with what it has shared. A queue serves one virtqueue in batches: it takes requests, serves them, publishes the
// answers, and interrupts the guest once. If nothing is in flight, it then polls briefly. Otherwise it sleeps in Go's
// poller until the guest kicks it or the volume completes a request.
//
// # Differences between clients
//
//   - QEMU 10.0 asks for an in-flight area of 128 entries, and lets the guest use 1,024 (internal/guest/inflight.go).
//   - QEMU hangs up after it has sent the in-flight area if no memory is shared (conn.logEnd).
//   - QEMU 7.2 misses a reconnect while the guest is paused (memory.go), and hides a new size from a migrated guest
//     (growth.go).
//   - cloud-hypervisor up to v50 reads the configuration at offset 256 (conn.config).
//   - cloud-hypervisor up to v51 only disables its queues before a snapshot (drain.go).
//   - cloud-hypervisor from v52 expects a longer reply to SetLogBase (conn.logReply).
//
// # Protocol
//
// The protocol is QEMU's docs/interop/vhost-user.rst. Rings and requests are those of Virtio 1.2, sections 2.7 and 5.2.
// docs/design/vhost.md has the decisions.
package vhost
