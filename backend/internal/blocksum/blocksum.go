// Package blocksum computes the CRC-32C of blocks of 4 KiB, which every read and write of the store does. On processors
// with vector instructions for it, that is about twice as fast as hash/crc32, and elsewhere it is hash/crc32.
//
// GODEBUG=cpu.avx2=off turns the vector code off.
package blocksum

import "hash/crc32"

// Size is the length of a block.
const Size = 4096

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Of returns the CRC-32C of p. It is fast if p is one block.
func Of(p []byte) uint32 {
	if len(p) == Size && hasVectors {
		return vectorSum((*[Size]byte)(p))
	}
	return crc32.Checksum(p, castagnoli)
}
