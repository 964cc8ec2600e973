// Package volumetask runs the long work on a volume as tasks: flatten and rollback.
//
// Neither needs a checkpoint, and both may be repeated at any time. A flatten moves to the gateway that has
// the clone open. If it is cancelled, the clone keeps what was copied, and its source. If a rollback is
// cancelled or fails, the volume cannot be opened until another one has succeeded.
package volumetask
