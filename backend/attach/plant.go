//go:build planted

package attach

// Plant puts the bug into effect for the whole process, in place of any other.
func (b Bug) Plant() { present.Store(int32(b)) }
