// Package journal remembers which blocks the entries of a copyset have changed, long after the raft log has dropped
// these entries. A follower that was away asks for the changes since its last entry, and copies only those blocks.
//
// The journal knows the entry that last changed each block, so its answers are exact. That matters beyond their cost: a
// follower discards its copy of a block that the journal names, even if the source has lost its own.
//
// Memory limits this. So changes are grouped into spans of consecutive entries. New spans are small, and older ones are
// merged while they stay small compared to all that has changed since. When memory is short, a span keeps only the
// newest entry for each 64 blocks. An answer may then name blocks that changed a little earlier than asked for, but
// only in proportion to the blocks that really changed, and no block is ever left out.
package journal

import (
	"cmp"
	"math/bits"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
)

const (
	// sealAt is the weight at which a span ends.
	sealAt = 32
	// Two spans are merged if the newer ones together weigh slack times as much as these two.
	slack = 2
	// spareWords is how many words a journal may have beyond two bitmaps of all chunks. Above that, memory is short.
	spareWords = 1 << 16
)

// word names changed blocks among 64 neighbours: bit i stands for block 64*at+i of the chunk. No entry after last
// has changed them within the span.
type word struct {
	chunk      backend.ChunkID
	bits, last uint64
	at         uint32
}

// compareWords orders by blocks, and the words of the same blocks from the newest to the oldest.
func compareWords(a, b word) int {
	return cmp.Or(cmp.Compare(a.chunk, b.chunk), cmp.Compare(a.at, b.at), cmp.Compare(b.last, a.last))
}

// span has the changes of consecutive entries, none of which is newer than last.
type span struct {
	last uint64
	// weight estimates how many blocks a follower would have to read for the span. Holes cost nearly nothing.
	weight uint64
	// words are sorted and name no block twice once the span has ended. They are then never changed.
	words []word
}

// Chunks is what a Journal needs to know of the chunks of its copyset. *state.Chunks implements it.
type Chunks interface {
	Get(backend.ChunkID) (state.ChunkInfo, bool)
	BitmapWords() int
}

// Journal has the blocks that the entries after one index have changed. It may leave out chunks that were deleted
// since, because the entry that creates a chunk again changes all its blocks. Its methods may be called concurrently.
type Journal struct {
	chunks Chunks

	// mu guards the fields below.
	mu sync.Mutex
	// since is the entry after which all changes are known.
	since uint64
	// ended are the older spans, oldest first, and open is the one that grows.
	ended []span
	open  span
	// mergeDue says that a span has ended since the last merge.
	mergeDue bool
}

// New returns the journal of a copyset before its first entry.
func New(chunks Chunks) *Journal { return &Journal{chunks: chunks} }

// Record adds operations of the entry last. Call it before they are made.
func (j *Journal) Record(last uint64, ops []backend.Op) {
	if len(ops) == 0 {
		return
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	for i := range ops {
		op := &ops[i]
		if op.Len == 0 {
			continue
		}
		blocks := state.BlocksOf(op)
		for first := blocks.First; first <= blocks.Last; first = first/64*64 + 64 {
			count := min(blocks.Last+1-first, 64-first%64)
			j.open.words = append(j.open.words, word{op.Chunk.ID, ^uint64(0) >> (64 - count) << (first % 64), last, uint32(first / 64)})
		}
		j.open.weight++
		if !state.FreesSpace(op) {
			j.open.weight += uint64(blocks.Last - blocks.First)
		}
	}
	j.open.last = max(j.open.last, last)
	if j.open.weight >= sealAt {
		j.sealLocked()
	}
	// A merge drops the chunks that do not exist here. So it must wait while the journal has changes from Learn that
	// are newer than this entry, and may be of chunks that are not created yet.
	if j.mergeDue && last == j.open.last {
		j.mergeDue = false
		j.mergeLocked()
	}
}

// Learn adds the changes of entries that this replica has not applied itself, but copied the blocks of. blocks
// must have all changes up to the entry last that the journal lacks.
func (j *Journal) Learn(last uint64, blocks map[backend.ChunkID][]uint64) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.sealLocked()
	for chunk, set := range blocks {
		for at, changed := range set {
			if changed != 0 {
				j.open.words = append(j.open.words, word{chunk, changed, last, uint32(at)})
				j.open.weight += uint64(bits.OnesCount64(changed))
			}
		}
	}
	j.open.last = max(j.open.last, last)
	j.sealLocked()
}

// Forget drops what is known of the entries up to an index: because no replica will ask for them, or because the
// replica has skipped some of them.
func (j *Journal) Forget(upTo uint64) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.since = max(j.since, upTo)
	j.sealLocked()
	j.ended = slices.DeleteFunc(j.ended, func(s span) bool { return s.last <= upTo })
}

// Since returns a bitmap for each chunk with at least the blocks that have changed after an entry. known is false
// if the journal does not reach back so far.
func (j *Journal) Since(index uint64) (blocks map[backend.ChunkID][]uint64, known bool) {
	now := j.Freeze()
	if index < now.since {
		return nil, false
	}
	blocks = make(map[backend.ChunkID][]uint64)
	for _, s := range now.spans {
		if s.last <= index {
			continue
		}
		for _, w := range s.words {
			if w.last <= index {
				continue
			}
			set := blocks[w.chunk]
			set = append(set, make([]uint64, max(0, int(w.at)+1-len(set)))...)
			set[w.at] |= w.bits
			blocks[w.chunk] = set
		}
	}
	return blocks, true
}

// Weight estimates how many blocks the journal names.
func (j *Journal) Weight() uint64 {
	j.mu.Lock()
	defer j.mu.Unlock()
	weight := j.open.weight
	for _, s := range j.ended {
		weight += s.weight
	}
	return weight
}

// Frozen is the content of a Journal at one moment.
type Frozen struct {
	since uint64
	spans []span
}

// Freeze returns the present content. It copies no blocks.
func (j *Journal) Freeze() Frozen {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.sealLocked()
	return Frozen{j.since, slices.Clone(j.ended)}
}

// Load replaces the content.
func (j *Journal) Load(f Frozen) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.since, j.ended, j.open = f.since, slices.Clone(f.spans), span{}
	if n := len(f.spans); n > 0 {
		j.open.last = f.spans[n-1].last
	}
}

// sealLocked ends the open span, unless it is empty.
func (j *Journal) sealLocked() {
	s := j.open
	if len(s.words) == 0 {
		return
	}
	slices.SortFunc(s.words, compareWords)
	s.words = distinct(s.words, exact)
	j.ended, j.open, j.mergeDue = append(j.ended, s), span{last: s.last}, true
}

// precision says whether each block keeps its own entry, or gets the newest one among its 64 neighbours.
type precision bool

const (
	exact  precision = false
	coarse precision = true
)

// distinct returns a copy of sorted words in which each block is named only by its newest word.
func distinct(words []word, how precision) []word {
	kept := make([]word, 0, len(words))
	var named uint64
	for _, w := range words {
		var before *word
		if n := len(kept); n > 0 && kept[n-1].chunk == w.chunk && kept[n-1].at == w.at {
			before = &kept[n-1]
		} else {
			named = 0
		}
		w.bits &^= named
		named |= w.bits
		switch {
		case w.bits == 0:
		case before != nil && (how == coarse || before.last == w.last):
			before.bits |= w.bits
		default:
			kept = append(kept, w)
		}
	}
	if 4*len(kept) < 3*cap(kept) {
		return slices.Clone(kept)
	}
	return kept
}

// mergeLocked merges the spans whose weight is small compared to that of all newer spans. If memory is short, it then
// makes spans coarse, and finally merges the oldest ones. The oldest span is made coarse last, because it has the entry
// at which a follower left.
func (j *Journal) mergeLocked() {
	newer := uint64(0)
	for i := len(j.ended) - 1; i > 0; i-- {
		if slack*(j.ended[i-1].weight+j.ended[i].weight) <= newer {
			j.joinLocked(i-1, exact)
		} else {
			newer += j.ended[i].weight
		}
	}
	limit := spareWords + 2*j.chunks.BitmapWords()
	if j.wordsLocked() <= limit {
		return
	}
	short := func() bool { return j.wordsLocked() > limit/4*3 } // free more than necessary, so that this seldom runs
	for i := len(j.ended) - 1; i >= 0 && short(); i-- {
		j.ended[i].words = distinct(j.ended[i].words, coarse)
	}
	for len(j.ended) > 1 && short() {
		j.joinLocked(0, coarse)
	}
}

func (j *Journal) wordsLocked() (n int) {
	for _, s := range j.ended {
		n += len(s.words)
	}
	return n
}

// joinLocked replaces span i and the next one by their union, without the chunks that were deleted.
func (j *Journal) joinLocked(i int, how precision) {
	a, b := j.ended[i], j.ended[i+1]
	joined := span{last: b.last, words: make([]word, 0, len(a.words)+len(b.words))}
	for len(a.words)+len(b.words) > 0 {
		from := &a.words
		if len(a.words) == 0 || len(b.words) > 0 && compareWords(b.words[0], a.words[0]) < 0 {
			from = &b.words
		}
		w := (*from)[0]
		*from = (*from)[1:]
		if n := len(joined.words); n > 0 && joined.words[n-1].chunk == w.chunk || j.exists(w.chunk) {
			joined.words = append(joined.words, w)
		}
	}
	joined.words = distinct(joined.words, how)
	for _, w := range joined.words {
		joined.weight += uint64(bits.OnesCount64(w.bits))
	}
	joined.weight = min(joined.weight, a.weight+b.weight) // a block that was written twice is read once
	j.ended = slices.Replace(j.ended, i, i+2, joined)
}

func (j *Journal) exists(id backend.ChunkID) bool {
	_, exists := j.chunks.Get(id)
	return exists
}
