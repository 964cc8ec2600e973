//go:build race

package socket

import "syscall"

// The race detector knows that a message is sent before it is received only from package syscall. These calls
// tell it, and move no bytes.

func noteSending()            { _, _ = syscall.Write(-1, nil) }
func noteReceived(fd uintptr) { _, _ = syscall.Read(int(fd), nil) }
