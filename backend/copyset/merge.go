package copyset

import (
	"errors"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/beat"
	"github.com/opencurve/curve-nbd/backend/chunkstore"
)

// When a snapshot is removed, two spans become one. The leader moves the blocks of its other layers to
// its home, through the log, and deletes the layers that are empty then.

const (
	// mergeLook is the time between two looks for work, and mergeRetry the pause after damage.
	mergeLook  = time.Second
	mergeRetry = time.Minute
	// mergeRest is the pause after each entry, as a multiple of its time: clients come first.
	mergeRest = 2
)

// runMerges gives back the space of removed snapshots while this replica leads.
func (r *Replica) runMerges() {
	var last *leadership
	var retry time.Time
	for r.sleep(beat.Until(mergeLook)) == nil {
		l := r.lead.Load()
		if l == nil || !r.mergeDue.Swap(false) && l == last && (retry.IsZero() || time.Now().Before(retry)) {
			continue
		}
		last, retry = l, time.Time{}
		if err := r.mergeAll(l); err != nil && r.lead.Load() == l {
			r.slog.Warn("the space of removed snapshots is not free yet", "retry_in", mergeRetry, "err", err)
			retry = time.Now().Add(mergeRetry)
		}
	}
}

// mergeAll goes on with the other chunks if one fails, and returns the last error.
func (r *Replica) mergeAll(l *leadership) (failed error) {
	for _, id := range r.layers.chunkIDs() {
		for r.lead.Load() == l {
			began := time.Now()
			work, some := r.nextMerge(id)
			if !some {
				break
			}
			if err := r.merge(work); errors.Is(err, chunkstore.ErrUnverified) {
				r.mergeDue.Store(true) // more peers may answer at the next look
				break
			} else if err != nil && !errors.Is(err, backend.ErrOverload) {
				failed = err
				break
			}
			if err := r.sleep(mergeRest * time.Since(began)); err != nil {
				return err
			}
		}
	}
	return failed
}

// mergeWork is a layer that is not the home of its span, or that nothing reaches. view shows that span.
type mergeWork struct {
	view    backend.VolumeID
	chunk   backend.ChunkRef
	version uint32
	blocks  []int
}

func (r *Replica) nextMerge(id backend.ChunkID) (work mergeWork, some bool) {
	info, _ := r.chunks.get(id)
	s := r.layers.shown(id) // first: versions that are older than a layer would not know its span
	v, some := r.layers.versionsOf(info.volume)
	if unreached := s.unreached(v); some && len(unreached) > 0 {
		return mergeWork{view: info.volume, chunk: info.ref(id, r.opts.ID), version: unreached[0]}, true
	}
	for _, l := range s {
		in := s.spanOf(v, l.version)
		readable := in.upTo == present || v.has(in.upTo) // not if only a link ends there
		if !some || !readable || s.home(in) == l.version {
			continue
		}
		work = mergeWork{view: info.volume, chunk: info.ref(id, r.opts.ID), version: l.version}
		if in.upTo != present {
			work.view = info.volume.At(in.upTo)
		}
		for block := range len(l.blocks) * 64 {
			if l.blocks.has(block) {
				work.blocks = append(work.blocks, block)
			}
		}
		return work, true
	}
	return work, false
}

// merge makes one entry: it moves some blocks, or deletes a layer that has none.
func (r *Replica) merge(work mergeWork) error {
	if len(work.blocks) > 0 {
		return r.moveHome(work.view, work.chunk, work.blocks, r.readConfirmed)
	}
	return r.command(r.ctx, kindDelete, 1, work.encodeDelete())
}

func (w mergeWork) encodeDelete() []byte {
	volume, _ := w.view.Split()
	return encodeDelete(volume, []backend.ChunkRef{layerRef(w.chunk, w.version)})
}

// moveHome moves as many of the blocks as fit into an entry.
func (r *Replica) moveHome(view backend.VolumeID, chunk backend.ChunkRef, blocks []int, read func(*backend.Op) error) error {
	if len(blocks) == 0 {
		return nil
	}
	m, err := r.readMove(view, chunk, blocks, read)
	if err == nil {
		err = r.command(r.ctx, kindMove, len(m.blocks), m.encode())
	}
	switch {
	case r.ctx.Err() != nil:
		return errClosing
	case errors.Is(err, backend.ErrStaleEpoch): // of the read, not of a client
		return errOvertaken
	}
	return err
}

func (r *Replica) readMove(view backend.VolumeID, chunk backend.ChunkRef, blocks []int, read func(*backend.Op) error) (move, error) {
	volume, _ := view.Split()
	v, _ := r.layers.versionsOf(volume)
	m := move{view: view, serial: v.serial, chunk: chunk.ID}
	room := make([]byte, min(len(blocks), maxMoveData)*BlockBytes)
	for i := 0; i < min(len(blocks), maxMoveBlocks) && len(room) > 0; i++ {
		op := &backend.Op{
			Kind: backend.OpRead, Volume: view, Epoch: r.volumes.epochOf(volume),
			Chunk: chunk, Off: int64(blocks[i]) * BlockBytes, Len: BlockBytes, Data: room[:BlockBytes],
		}
		if err := read(op); err != nil {
			return m, err
		}
		b := Block{Index: blocks[i], Hole: op.Hole}
		if !b.Hole {
			b.Data, room = op.Data, room[BlockBytes:]
		}
		m.blocks = append(m.blocks, b)
	}
	return m, nil
}

// readConfirmed reads one block. It refuses an unverified one that no peer has too, while one that may know better
// is silent: a move would replace the good copies.
func (r *Replica) readConfirmed(op *backend.Op) error {
	volume, upTo := splitView(op.Volume)
	block := int(op.Off / BlockBytes)
	file := layerRef(op.Chunk, r.layers.shown(op.Chunk.ID).source(block, upTo))
	if blocks, _ := r.store.Unverified(r.ctx, file, volume, block, 1); len(blocks) > 0 { // the read repairs damage
		if v, err := r.confirm(r.ctx, chunkPart{file, volume, block, 1}, askEnough); err != nil || len(v.open) > 0 && !v.complete {
			return chunkstore.ErrUnverified
		}
	}
	return r.readAsClient(op)
}

// readAsClient reads under the lease, and repairs what is damaged.
func (r *Replica) readAsClient(op *backend.Op) error {
	if r.Try(op) {
		return nil
	}
	done := make(waiter)
	op.Done = done
	r.submitRead(op)
	select {
	case <-done:
		return op.Err
	case <-r.closing: // Close answers parked reads only after this goroutine has ended
		return errClosing
	}
}
