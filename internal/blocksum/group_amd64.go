package blocksum

import "golang.org/x/sys/cpu"

// Without VPCLMULQDQ, a multiplication takes only one lane of 16 bytes, and joining the parts of a single block would
// use up much of the gain. So such a processor sums eight blocks together: four as chains of CRC32 instructions, and
// four with two lanes each. Processors that are older than AVX2 multiply too slowly for that.

var hasGroups = cpu.X86.HasAVX2 && cpu.X86.HasSSE42 && cpu.X86.HasPCLMULQDQ

var groupFactors = fold(32)

func groupSums(sums *[group]uint32, blocks *[group * Size]byte) {
	sumsWith(sums, blocks, &groupFactors)
}

//go:noescape
func sumsWith(sums *[group]uint32, blocks *[group * Size]byte, factors *[2]uint64)
