//go:build !amd64

package blocksum

const hasVectors = false

func vectorSum(*[Size]byte) uint32 { panic("blocksum: this processor has no vector code") }
