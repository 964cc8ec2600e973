package state

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// The stacks have reverts, and runs of blocks that are short, long, and end at the border of a word of the maps.
func TestPartsAreTheLongestRangesWithOneSource(t *testing.T) {
	const blocks, versions = 256, 12
	for seed := range uint64(2000) {
		random := rand.New(rand.NewPCG(seed, 0))
		var s Stack
		for version := uint32(1); version < versions; version += 1 + random.Uint32N(2) {
			l := Layer{Version: version, Blocks: make(BlockMap, blocks/64)}
			if random.IntN(4) == 0 {
				l.Link = random.Uint32N(version)
			}
			for range random.IntN(4) {
				unit := []int{1, 1, 16, 64}[random.IntN(4)]
				first := random.IntN(blocks/unit) * unit
				l.Blocks = l.Blocks.with(BlockRange{first, min(first+unit*(1+random.IntN(3)), blocks) - 1}, true)
			}
			s = append(s, l)
		}
		upTo := []uint32{Present, random.Uint32N(versions)}[random.IntN(2)]
		off, end := int64(0), int64(blocks*BlockBytes)
		if random.IntN(2) == 0 {
			off = random.Int64N(end)
			end -= random.Int64N(end - off)
		}

		var want []Part
		for at := off; at < end; {
			version, next := s.Source(int(at/BlockBytes), upTo), min(at-at%BlockBytes+BlockBytes, end)
			if len(want) == 0 || want[len(want)-1].Version != version {
				want = append(want, Part{Version: version, Off: at})
			}
			want[len(want)-1].Length, at = want[len(want)-1].Length+next-at, next
		}
		if got := slices.Collect(s.Parts(upTo, off, end-off)); !slices.Equal(got, want) {
			t.Fatalf("seed %d: the parts are\n%v, want\n%v", seed, got, want)
		}
	}
}
