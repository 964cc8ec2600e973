//go:build planted

package places

import "sync/atomic"

var bug atomic.Uint32

// Plant switches a bug on in the whole process, in place of the last one.
func Plant(b Bug) { bug.Store(uint32(b)) }

// Planted says whether a bug is switched on.
func Planted(b Bug) bool { return bug.Load() == uint32(b) }
