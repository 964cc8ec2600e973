//go:build !planted

package rare

// Mark declares a path. Its name says what has happened when the path is reached.
func Mark(name string) *Path { return &Path{name: name} }

// Reached notes that the path was taken.
func (*Path) Reached() {}

// Planted reports whether a test has put the bug back.
func (Bug) Planted() bool { return false }

// Simulating reports whether this process is the simulation of a cluster.
func Simulating() bool { return false }
