package copyset

import (
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
	"github.com/opencurve/curve-nbd/storage/places"
)

// inlineBytes is the largest change that the applying goroutine writes itself, if that needs no waiting. For a small
// change, the hand-off to another goroutine costs more than the write.
const inlineBytes = 32 << 10

// wave is a group of changes, from one or more entries, that are submitted to the store together. The store writes
// those of one chunk in order, and those of different chunks in parallel. Only the state machine's goroutine uses a
// wave, except that the store calls OpDone.
type wave struct {
	state.Writes
	// high is how many slots of Ops may refer to payloads, so that reset must clear them.
	high int
	// entry is the index of the entry that is being gathered. journaled is how many of Ops the journal has.
	entry     uint64
	journaled int
	// last is the last entry of the wave, and term its term. changed is the last one that is no barrier, or 0.
	last, term, changed uint64
	// outcomes and answers are the results that this replica's own proposals wait for.
	outcomes []outcome
	answers  []answer
	// placed are the writes that have an extent in places, in order. held are the places of the wave's entries.
	placed []placedSlot
	held   []places.Run

	// left counts the unfinished writes, plus one while write is submitting. done gets a token if the store ends the
	// last.
	left atomic.Int32
	done chan struct{}
}

// outcome is the result of an operation that was submitted to this replica, and answer is the result of a proposal.
type (
	outcome struct {
		op  *backend.Op
		err error
		// slot is the index in Ops of the operation's change, or -1 for none.
		slot int
	}
	answer struct {
		p   *proposal
		err error
		// graft is the chunk that the proposal writes to, if it is a graft.
		graft backend.ChunkID
	}
)

type placedSlot struct {
	slot   int
	extent places.Extent
}

var waves = sync.Pool{New: func() any { return &wave{done: make(chan struct{}, 1)} }}

// OpDone implements backend.Completer.
func (w *wave) OpDone(*backend.Op) {
	if w.left.Add(-1) == 0 {
		w.done <- struct{}{}
	}
}

// write submits all changes to the store and waits for them.
func (w *wave) write(store *chunkstore.Store) {
	w.left.Store(1)
	w.high = min(max(w.high, w.N+1), len(w.Ops)) // the next slot may have been decoded into too
	placed := w.placed
	for i := range w.N {
		op := &w.Ops[i]
		op.Err, op.Done = nil, nil
		var extent places.Extent
		if len(placed) > 0 && placed[0].slot == i {
			extent, placed = placed[0].extent, placed[1:]
		}
		if op.Len <= inlineBytes && store.Try(op) {
			continue
		}
		op.Done = w
		w.left.Add(1)
		store.SubmitPlaced(op, extent)
	}
	if w.left.Add(-1) != 0 {
		<-w.done
	}
}

// refuse records the error for the client whose change in a slot is not written, or only in part.
func (w *wave) refuse(slot int, err error) {
	chunk, _ := state.SplitLayerID(w.Ops[slot].Chunk.ID)
	for i := range w.answers {
		if a := &w.answers[i]; a.graft != 0 && a.graft == chunk {
			a.err = err
		}
	}
	for i := range w.outcomes {
		if o := &w.outcomes[i]; o.slot == slot {
			o.err = err
		}
	}
}

// clearWritten empties the slots once all their changes are written.
func (w *wave) clearWritten() {
	for i := range w.outcomes {
		w.outcomes[i].slot = -1
	}
	w.N, w.journaled, w.placed = 0, 0, w.placed[:0]
}

// answer completes the local operations and proposals of the wave, with err if it is not nil.
func (w *wave) answer(p *proposer, err error) {
	bytes := int64(0)
	for i := range w.outcomes {
		o := &w.outcomes[i]
		bytes += payload(o.op)
		if err != nil {
			o.err = err
		}
		o.op.Applied = backend.Position{Term: w.term, Index: w.changed}
		finish(o.op, o.err)
	}
	if len(w.outcomes) > 0 {
		p.answered(len(w.outcomes), bytes)
	}
	for _, a := range w.answers {
		if err != nil {
			a.err = err
		}
		if a.p.done != nil {
			a.p.done(a.err)
		}
		a.p.free()
	}
	clear(w.outcomes)
	clear(w.answers)
	w.outcomes, w.answers = w.outcomes[:0], w.answers[:0]
}

func (w *wave) reset() {
	w.Writes.Reset(w.high)
	w.high, w.journaled, w.placed = 0, 0, nil
	w.last, w.term, w.changed = 0, 0, 0
}
