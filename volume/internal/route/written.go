package route

import "github.com/opencurve/curve-nbd/backend"

// recentChanges is how many changes of a copyset are remembered with their ranges.
const recentChanges = 32

// written knows how far a follower must have applied a copyset's log to serve a read of this open.
//
// A follower learns of a commit only with the next entry, so under a mixed load it nearly always lacks the newest
// changes. These are therefore remembered one by one, and count only for the reads that overlap them.
type written struct {
	// floor covers all changes that are not in recent. Its term is the newest of any answer.
	floor backend.Position
	// whole says that floor covers the changes that this router has not made, as of the trust generation.
	whole      bool
	generation uint64
	// recent is a ring, whose oldest element is at next once it is full.
	recent []appliedChange
	next   int
	// abandoned is the number of the newest change that has failed, and may still be applied. It is 0 if there is none.
	abandoned uint64
}

// appliedChange is a change that was acknowledged, and the index of an entry that covers it.
type appliedChange struct {
	span
	index uint64
}

// span is the bytes [off, end) of a chunk.
type span struct {
	chunk    backend.ChunkID
	off, end int64
}

func spanOf(op *backend.Op) span { return span{op.Chunk.ID, op.Off, op.Off + op.Len} }

func (s span) overlaps(t span) bool { return s.chunk == t.chunk && s.off < t.end && t.off < s.end }

// served takes note of an operation that the leader has served. generation is the present one of trust.
func (w *written) served(o *Operation, generation uint64) {
	op := o.op
	if op.Applied.IsZero() {
		return
	}
	w.floor.Term = max(w.floor.Term, op.Applied.Term)
	if o.generation == generation && !w.isWhole(generation) {
		w.whole, w.generation = true, generation
		w.raise(op.Applied.Index)
	}
	if !o.changes() {
		return
	}
	if w.abandoned != 0 && op.Low > w.abandoned { // The replicas refuse the abandoned changes from now on.
		w.abandoned = 0
		w.raise(op.Applied.Index)
	}
	change := appliedChange{spanOf(op), op.Applied.Index}
	if len(w.recent) < recentChanges {
		w.recent = append(w.recent, change)
		return
	}
	w.raise(w.recent[w.next].index)
	w.recent[w.next] = change
	w.next = (w.next + 1) % recentChanges
}

func (w *written) raise(index uint64) { w.floor.Index = max(w.floor.Index, index) }

func (w *written) isWhole(generation uint64) bool { return w.whole && w.generation == generation }

// after returns the position that covers the acknowledged changes of a span.
func (w *written) after(s span) backend.Position {
	at := w.floor
	for _, change := range w.recent {
		if change.index > at.Index && change.overlaps(s) {
			at.Index = change.index
		}
	}
	return at
}
