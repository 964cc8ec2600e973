package blocksum

import (
	"hash/crc32"
	"math/rand/v2"
	"testing"
)

func check(t *testing.T, p []byte) {
	t.Helper()
	if got, want := Of(p), crc32.Checksum(p, crc32.MakeTable(crc32.Castagnoli)); got != want {
		t.Fatalf("the sum of %d bytes is %08x, want %08x", len(p), got, want)
	}
}

// A CRC is linear, so code that is right for zeros and for each single bit is right for every block.
func TestSumIsThatOfTheStandardLibraryForEachBitOfABlock(t *testing.T) {
	t.Log("vector code:", hasVectors)
	block := make([]byte, Size)
	check(t, block)
	for bit := range 8 * Size {
		block[bit/8] = 1 << (bit % 8)
		check(t, block)
		block[bit/8] = 0
	}
}

func TestSumIsThatOfTheStandardLibraryAtAnyAlignmentAndLength(t *testing.T) {
	data, random := make([]byte, 2*Size), rand.NewChaCha8([32]byte{})
	for at := range 1000 {
		_, _ = random.Read(data)
		check(t, data[at:][:Size])
		check(t, data[:Size-500+at])
	}
}

func BenchmarkMiB(b *testing.B) {
	data := make([]byte, 1<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	for name, sum := range map[string]func([]byte) uint32{"ours": Of, "standard": func(p []byte) uint32 { return crc32.Checksum(p, castagnoli) }} {
		b.Run(name, func(b *testing.B) {
			for b.SetBytes(int64(len(data))); b.Loop(); {
				for at := 0; at < len(data); at += Size {
					sum(data[at:][:Size])
				}
			}
		})
	}
}
