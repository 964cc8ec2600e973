//go:build !planted

package places

// Planted is false in the product: see planted.go.
func Planted(Bug) bool { return false }
