package blocksum

import (
	"hash/crc32"

	"golang.org/x/sys/cpu"
)

// A processor computes CRC32 instructions and carry-less multiplications in different units, and each manages about
// 8 bytes in a cycle. So a block is cut into five parts, whose sums advance together in one loop:
//
//	| 512 | 512 | 512 | 512 |          2048          |
//	  four chains of CRC32    eight lanes of 16 bytes, folded with VPCLMULQDQ
//
// A CRC is the remainder of a polynomial, and n further bytes multiply it by x to the power of 8n. So at the end each
// part is moved to the end of the block by one multiplication, and the parts are added.

const vpclmulqdq = 1 << 10 // in extendedFeatures

var hasVectors = cpu.X86.HasAVX2 && cpu.X86.HasSSE42 && extendedFeatures()&vpclmulqdq != 0

// factors are those of the assembly code, in its order. The first five move a lane, and the last two the four chains.
var factors = [7][2]uint64{
	fold(128), fold(96), fold(64), fold(32), fold(16),
	{shift(3584), shift(3072)}, {shift(2560), shift(2048)},
}

func vectorSum(block *[Size]byte) uint32 { return sumWith(block, &factors) }

// fold returns the factors that move the two halves of a lane by n bytes.
func fold(n int) [2]uint64 { return [2]uint64{power(8*n + 31), power(8*n - 33)} }

// shift returns the factor that moves a CRC by n bytes. The multiplication itself adds one power of x, and the CRC32
// instruction that reduces the product adds 32.
func shift(n int) uint64 { return power(8*n - 33) }

// power returns x to the power of n modulo the polynomial, with the bits in CRC-32C's reflected order.
func power(n int) uint64 {
	p := uint32(1 << 31)
	for range n {
		p = p>>1 ^ (p&1)*crc32.Castagnoli
	}
	return uint64(p)
}

// extendedFeatures returns ECX of CPUID's leaf 7. Package cpu reports VPCLMULQDQ only together with AVX-512.
func extendedFeatures() uint32

//go:noescape
func sumWith(block *[Size]byte, factors *[7][2]uint64) uint32
