package state

import (
	"fmt"
	"math/bits"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	windowBits  = backend.SessionWindow
	windowWords = windowBits / 64

	// maxSessions bounds the sessions of a volume that are remembered in one epoch. Each takes
	// windowWords words at most.
	maxSessions = 64
)

// checkNumbers checks Session, Seq and Low by the rules of backend.Op.
func checkNumbers(op *backend.Op) error {
	if op.Session == 0 || op.Seq == 0 || op.Low > op.Seq || op.Seq-op.Low >= windowBits {
		return fmt.Errorf("%w: session %d, seq %d, low %d: session and seq count from 1, and seq-low is from 0 to %d",
			backend.ErrInvalid, op.Session, op.Seq, op.Low, windowBits-1)
	}
	return nil
}

// session records which sequence numbers of a session were applied: all below low, and those whose bit is set in ring.
// Number seq has bit seq%size(). Invariant: low >= 1, and len(ring) is a power of two.
type session struct {
	id   backend.SessionID
	low  uint64
	used uint64 // the table's clock at its last change
	// ring has as many words as the session has needed so far, a power of two. Most volumes never
	// have many changes in flight.
	ring []uint64
}

// size is how many numbers the ring has bits for, from low on.
func (s *session) size() uint64 { return uint64(len(s.ring)) * 64 }

// advance raises low, and clears the bits of the numbers below it for reuse.
func (s *session) advance(low uint64) {
	if low <= s.low {
		return
	}
	size := s.size()
	if low-s.low >= size {
		clear(s.ring[:])
		s.low = low
		return
	}
	for s.low < low {
		if s.low%64 == 0 && low-s.low >= 64 {
			s.ring[s.low%size/64] = 0
			s.low += 64
			continue
		}
		s.ring[s.low%size/64] &^= 1 << (s.low % 64)
		s.low++
	}
}

// reach makes the ring large enough for seq, which is less than a window above low.
func (s *session) reach(seq uint64) {
	if seq-s.low < s.size() {
		return
	}
	var words [windowWords]uint64
	n := s.above(&words)
	size := len(s.ring)
	for uint64(size)*64 <= seq-s.low {
		size *= 2
	}
	s.ring = make([]uint64, size)
	s.note(words[:n])
}

// above copies the ring to words in order: bit i says that low+i was applied. It returns the
// number of words up to the last one that is not 0.
func (s *session) above(words *[windowWords]uint64) (n int) {
	for w, word := range s.ring {
		for ; word != 0; word &= word - 1 {
			bit := uint64(w*64 + bits.TrailingZeros64(word))
			at := (bit - s.low) % s.size() // how far above low
			words[at/64] |= 1 << (at % 64)
			n = max(n, int(at/64)+1)
		}
	}
	return n
}

// note fills an empty ring from words in the form that the method above returns.
func (s *session) note(words []uint64) {
	for w, word := range words {
		for ; word != 0; word &= word - 1 {
			seq := s.low + uint64(w*64+bits.TrailingZeros64(word))
			s.ring[seq%s.size()/64] |= 1 << (seq % 64)
		}
	}
}

func (s *session) encode(to *Encoder) {
	var words [windowWords]uint64
	n := s.above(&words)
	to.Uvarint(uint64(s.id))
	to.Uvarint(s.low)
	to.Uvarint(s.used)
	to.Uvarint(uint64(n))
	for _, word := range words[:n] {
		to.uint64(word)
	}
}

// decodeSession reads what encode wrote. clock is the clock of the table.
func decodeSession(d *decoder, clock uint64) *session {
	s := &session{id: backend.SessionID(d.Uvarint("session")), low: d.Uvarint("low"), used: d.Uvarint("last use")}
	if s.low == 0 || s.used > clock {
		d.fail("session with low %d, used at %d of %d", s.low, s.used, clock)
	}
	words := make([]uint64, d.Count("words", windowWords))
	for w := range words {
		words[w] = d.uint64("word")
	}
	if n := len(words); n > 0 && words[n-1] == 0 {
		d.fail("last word of a session is 0")
	}
	s.ring = make([]uint64, 1<<bits.Len(uint(max(len(words), 1)-1)))
	s.note(words)
	return s
}
