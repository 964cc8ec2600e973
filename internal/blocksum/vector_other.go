//go:build !amd64

package blocksum

const hasVectors, hasGroups = false, false

func vectorSum(*[Size]byte) uint32 { panic("blocksum: this processor has no vector code") }

func groupSums(*[group]uint32, *[group * Size]byte) {
	panic("blocksum: this processor has no vector code")
}
