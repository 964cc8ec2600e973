// Package vhost serves volumes to virtual machines on the same host, as vhost-user-blk devices.
//
// A client, such as QEMU, connects to a unix socket and shares the guest's memory. The socket then carries only control
// messages. The guest puts its requests into virtqueues in that memory, and one goroutine for each queue serves them.
//
// Neither the guest nor the client is trusted. Payloads are copied, each descriptor is read once, and a fault in the
// shared memory ends only that connection. Requests in flight are noted in memory that the client keeps, so the next
// gateway serves them again after a crash.
//
// The protocol is QEMU's docs/interop/vhost-user.rst. Rings and requests are those of Virtio 1.2, sections 2.7 and 5.2.
// docs/design/vhost.md has the decisions.
package vhost
