//go:build planted

package places

// Plant switches a bug on in the whole process, in place of the last one.
func Plant(b Bug) { bug.Store(uint32(b)) }
