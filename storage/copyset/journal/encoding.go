package journal

import (
	"fmt"
	"io"
	"math/bits"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
)

// An encoded journal consists of uvarints:
//
//	since, number of spans, of each from the oldest:
//	  last, weight, number of words, of each in order:
//	    the difference to the chunk id before, the number of the word in its chunk,
//	    the difference of its entry to the span's last, the position of its lowest bit,
//	    and its bits from that one on
const (
	maxSpans = 1 << 20
	maxWords = 1 << 30
	// maxWordsOfChunk is the number of words of the largest chunk.
	maxWordsOfChunk = backend.MaxChunkSize / state.BlockBytes / 64
)

// Encode returns the encoded journal.
func (f Frozen) Encode() *state.Encoder {
	to := new(state.Encoder)
	to.Uvarint(f.since)
	to.Uvarint(uint64(len(f.spans)))
	for _, s := range f.spans {
		to.Uvarint(s.last)
		to.Uvarint(s.weight)
		to.Uvarint(uint64(len(s.words)))
		before := backend.ChunkID(0)
		for _, w := range s.words {
			lowest := bits.TrailingZeros64(w.bits)
			to.Uvarint(uint64(w.chunk - before))
			to.Uvarint(uint64(w.at))
			to.Uvarint(s.last - w.last)
			to.Uvarint(uint64(lowest))
			to.Uvarint(w.bits >> lowest)
			before = w.chunk
		}
	}
	return to
}

// Decode reads what Encode has written. It allocates only in proportion to what it reads.
func Decode(from io.Reader) (Frozen, error) {
	d := state.NewDecoder(from)
	f := Frozen{since: d.Uvarint("first entry")}
	for i := range d.Count("spans", maxSpans) {
		s := span{last: d.Uvarint("last entry"), weight: d.Uvarint("weight")}
		ordered := i == 0 || f.spans[i-1].last <= s.last
		var before word
		for n := range d.Count("words", maxWords) {
			w := word{chunk: before.chunk + backend.ChunkID(d.Uvarint("chunk")), at: uint32(d.Count("words of a chunk", maxWordsOfChunk-1))}
			w.last = s.last - d.Uvarint("entry")
			lowest := d.Count("bits of a word", 63)
			w.bits = d.Uvarint("word") << lowest
			ordered = ordered && w.bits != 0 && w.last <= s.last && (n == 0 || compareWords(before, w) < 0)
			if d.Err != nil || !ordered {
				break
			}
			s.words, before = append(s.words, w), w
		}
		if d.Err != nil {
			return Frozen{}, d.Err
		}
		if !ordered {
			return Frozen{}, fmt.Errorf("%w: span %d of the changed blocks is out of order, or has an empty word", backend.ErrInvalid, i)
		}
		f.spans = append(f.spans, s)
	}
	return f, d.Err
}
