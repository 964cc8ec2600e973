//go:build !planted

package attach

// Planted reports whether a test has put the bug back.
func (Bug) Planted() bool { return false }
