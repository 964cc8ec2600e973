//go:build !planted

package rare

// Mark declares a path. Its name says what has happened when the path is reached.
func Mark(name string) *Path { return &Path{name: name} }

// Reached notes that the path was taken.
func (*Path) Reached() {}

// Planted reports whether a test has put the bug back.
func (Bug) Planted() bool { return false }

// Size returns a size that has no option: the usual one, or in the simulation a small one that costs less.
func Size(usual, _ int64) int64 { return usual }
