// Package kernel drives the Linux nbd driver. It connects devices to sockets through
// generic netlink, and reads from sysfs and procfs what a device is and who uses it. It
// knows nothing of volumes.
//
// With Config.DeadTimeout a device survives when its sockets break: requests wait until
// Reconfigure brings fresh sockets. The driver sends a request again when the request's
// timer expires, and not earlier. What else an expired timer does depends on the number of
// sockets:
//
//   - With several, the driver gives up the socket that the request was sent on, even if
//     the server is only slow. No setting prevents that.
//   - With one and a Config.Timeout of 0, the driver keeps the socket and starts the timer
//     again (since Linux 5.8; see WaitsForOnly).
//
// Since Linux 6.9 the driver stops a device to change it, and waits for the requests under
// way. Meanwhile it holds locks that every other call needs, for any device, even the call
// that would bring a fresh socket. See Change. In Linux 6.12, a write to a file in the queue's
// directory of sysfs may wait for those requests too, with a lock that reads there need. See State.
package kernel
