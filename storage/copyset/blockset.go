package copyset

import (
	"iter"
	"math/bits"
	"slices"
)

// BlockSet is a bitmap of the blocks of a chunk. Block i is bit i%64 of word i/64.
type BlockSet []uint64

// with adds the blocks that a range of bytes touches.
func (s BlockSet) with(off, length int64) BlockSet {
	for block := off / BlockBytes; block*BlockBytes < off+length; block++ {
		s = s.grown(int(block/64) + 1)
		s[block/64] |= 1 << (block % 64)
	}
	return s
}

func (s BlockSet) union(other BlockSet) BlockSet {
	s = s.grown(len(other))
	for i, word := range other {
		s[i] |= word
	}
	return s
}

// without returns a copy that lacks the blocks of another set.
func (s BlockSet) without(other BlockSet) BlockSet {
	s = slices.Clone(s)
	for i := range min(len(s), len(other)) {
		s[i] &^= other[i]
	}
	return s
}

func (s BlockSet) grown(words int) BlockSet {
	return append(s, make(BlockSet, max(0, words-len(s)))...)
}

func (s BlockSet) has(block int) bool { return block/64 < len(s) && s[block/64]>>(block%64)&1 == 1 }

func (s BlockSet) count() (n int) {
	for _, word := range s {
		n += bits.OnesCount64(word)
	}
	return n
}

// list returns the blocks in order.
func (s BlockSet) list() (blocks []int) {
	for block := range 64 * len(s) {
		if s.has(block) {
			blocks = append(blocks, block)
		}
	}
	return blocks
}

// runs yields the first block and the length of each run in [first, end).
func (s BlockSet) runs(first, end int) iter.Seq2[int, int] {
	return func(yield func(int, int) bool) {
		for block := first; block < end; block++ {
			from := block
			for block < end && s.has(block) {
				block++
			}
			if block > from && !yield(from, block-from) {
				return
			}
		}
	}
}
