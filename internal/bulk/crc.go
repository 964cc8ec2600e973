package bulk

import (
	"hash/crc32"
	"sync"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// shifts has, for each byte of a checksum, what that byte contributes after one more block. A CRC is linear, so
// crc(a, block) = shift(crc(a)) ^ crc(block).
var shifts = sync.OnceValue(func() *[4][256]uint32 {
	table, zeros := new([4][256]uint32), make([]byte, blockBytes)
	ofZeros := crc32.Checksum(zeros, castagnoli)
	for i := range table {
		for value := range table[i] {
			table[i][value] = crc32.Update(uint32(value)<<(8*i), castagnoli, zeros) ^ ofZeros
		}
	}
	return table
})

// Update is crc32.Update for CRC-32C. It does not read the blocks whose sums are known.
func Update(crc uint32, p []byte) uint32 {
	sums := Sums(p)
	crc = crc32.Update(crc, castagnoli, p[:len(p)-len(sums)*blockBytes])
	for _, sum := range sums {
		t := shifts()
		crc = t[0][byte(crc)] ^ t[1][byte(crc>>8)] ^ t[2][byte(crc>>16)] ^ t[3][crc>>24] ^ sum
	}
	return crc
}
