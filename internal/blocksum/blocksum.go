// Package blocksum computes the CRC-32C of blocks of 4 KiB, which every read and write of the store does. On processors
// with vector instructions for it, that is about twice as fast as hash/crc32, and elsewhere it is hash/crc32.
//
// GODEBUG=cpu.avx2=off turns the vector code off.
package blocksum

import "hash/crc32"

// Size is the length of a block.
const Size = 4096

// group is how many blocks are summed together on processors where that is faster.
const group = 8

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Of returns the CRC-32C of p. It is fast if p is one block.
func Of(p []byte) uint32 {
	if len(p) == Size && hasVectors {
		return vectorSum((*[Size]byte)(p))
	}
	return crc32.Checksum(p, castagnoli)
}

// Append appends the CRC-32C of each whole block of p to sums.
func Append(sums []uint32, p []byte) []uint32 {
	for ; hasGroups && !hasVectors && len(p) >= group*Size; p = p[group*Size:] {
		var next [group]uint32
		groupSums(&next, (*[group * Size]byte)(p))
		sums = append(sums, next[:]...)
	}
	for ; len(p) >= Size; p = p[Size:] {
		sums = append(sums, Of(p[:Size]))
	}
	return sums
}
