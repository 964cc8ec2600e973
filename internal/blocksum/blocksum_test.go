package blocksum

import (
	"hash/crc32"
	"math/rand/v2"
	"slices"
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

func standardSums(sums []uint32, p []byte) []uint32 {
	for ; len(p) >= Size; p = p[Size:] {
		sums = append(sums, crc32.Checksum(p[:Size], castagnoli))
	}
	return sums
}

func TestSumsOfManyBlocksAreThoseOfTheStandardLibrary(t *testing.T) {
	source := rand.NewChaCha8([32]byte{})
	data, random := make([]byte, 4*group*Size), rand.New(source)
	for range 500 {
		_, _ = source.Read(data)
		p := data[random.IntN(Size):]
		p = p[:random.IntN(len(p))]
		if got, want := Append([]uint32{7}, p), standardSums([]uint32{7}, p); !slices.Equal(got, want) {
			t.Fatalf("the sums of %d bytes are %08x, want %08x", len(p), got, want)
		}
	}
}

// This also runs on processors for which Append prefers other code.
func TestSumsOfAGroupAreRightForEachBitOfEachBlock(t *testing.T) {
	if !hasGroups {
		t.Skip("this processor does not sum blocks in groups")
	}
	blocks := new([group * Size]byte)
	for bit := range 8 * Size {
		clear(blocks[:])
		for block := range group {
			at := (bit + 1001*block) % (8 * Size)
			blocks[block*Size+at/8] = 1 << (at % 8)
		}
		var got [group]uint32
		groupSums(&got, blocks)
		if want := standardSums(nil, blocks[:]); !slices.Equal(got[:], want) {
			t.Fatalf("bit %d: the sums are %08x, want %08x", bit, got, want)
		}
	}
}

func BenchmarkMiB(b *testing.B) {
	data, sums := make([]byte, 1<<20), make([]uint32, 0, 256)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	for name, sum := range map[string]func([]uint32, []byte) []uint32{"ours": Append, "standard": standardSums} {
		b.Run(name, func(b *testing.B) {
			for b.SetBytes(int64(len(data))); b.Loop(); {
				sum(sums, data)
			}
		})
	}
}
