package route

import "github.com/opencurve/curve-nbd/backend"

// sendWindow numbers the changes of a volume on one copyset, and knows which of them are not
// acknowledged yet; see backend.Op.Seq.
type sendWindow struct {
	// last is the last number used. All numbers up to acked are acknowledged. Invariant: acked <= last <=
	// acked+backend.SessionWindow.
	last, acked uint64
	// ackedAbove has a bit, at seq modulo its size, for every acknowledged number above
	// acked. The first change allocates it.
	ackedAbove []uint64
}

const windowWords = backend.SessionWindow / 64

// full reports whether the next change must wait, because replicas remember only backend.SessionWindow numbers. One
// change without an outcome thus blocks the copyset's changes once that many have followed it.
func (w *sendWindow) full() bool { return w.last-w.acked >= backend.SessionWindow }

// number returns the next number.
func (w *sendWindow) number() uint64 {
	if w.ackedAbove == nil {
		w.ackedAbove = make([]uint64, windowWords)
	}
	w.last++
	return w.last
}

// low returns Op.Low: every number below it is acknowledged.
func (w *sendWindow) low() uint64 { return w.acked + 1 }

// acknowledge notes that a change will not be sent again.
func (w *sendWindow) acknowledge(seq uint64) {
	w.ackedAbove[seq/64%windowWords] |= 1 << (seq % 64)
	for w.acked < w.last {
		word, bit := &w.ackedAbove[(w.acked+1)/64%windowWords], uint64(1)<<((w.acked+1)%64)
		if *word&bit == 0 {
			return
		}
		*word &^= bit
		w.acked++
	}
}
