// Package kernel drives the Linux nbd driver. It connects devices to sockets through
// generic netlink, and reads from sysfs and procfs what a device is and who uses it. It
// knows nothing of volumes.
//
// With Config.DeadTimeout a device survives when its sockets break: requests wait until
// Reconfigure brings fresh sockets. The driver sends a request again when the request's
// timer expires, and not earlier. What else an expired timer does depends on the number of
// sockets:
//
//   - With several, the driver drops the socket that the request was sent on, even if the server is only slow. No
//     setting prevents that.
//   - With one and a Config.Timeout of 0, the driver keeps the socket and starts the timer again (since Linux 5.8; see
//     WaitsForOnly).
//
// Since Linux 6.9 the driver freezes a device to change it, and waits for the requests in flight. Meanwhile it holds
// locks that every other call needs, for any device, even the call that would supply a fresh socket. See Change.
//
// In drivers/block/nbd.c of Linux 6.12, nbd_genl_reconfigure takes config_lock and calls nbd_set_size, whose
// blk_mq_freeze_queue waits uninterruptibly for all requests. If their socket dies, they need nbd_reconnect_socket or a
// disconnect, and both take config_lock too. nbd_ioctl has the same lock, and refuses to resize a netlink device. So
// the deadlock cannot be ruled out, and awaitIdle only keeps its window short.
//
// In Linux 6.12, a write to a file in /sys/block/nbdN/queue may wait for those requests too, while it holds a lock that
// reads of these files need. See State.
package kernel
