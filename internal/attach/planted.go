//go:build planted

package attach

import "sync/atomic"

var planted atomic.Int32

// Plant puts the bug back for the whole process, in place of any other.
func (b Bug) Plant() { planted.Store(int32(b)) }

// Planted reports whether a test has put the bug back.
func (b Bug) Planted() bool { return Bug(planted.Load()) == b }
