package copyset

import (
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// The state machine's part in snapshots. Nothing here reads a file: what is written, and where, follows
// from the log alone. So a replay over newer files is as right as without snapshots.

// errOvertaken makes a client send its change again.
var errOvertaken = fmt.Errorf("%w: a snapshot was made or removed meanwhile", backend.ErrOverload)

// applyStep returns the outcome of a step. The wave is empty: reads see all changes before it.
func (f fsm) applyStep(s backend.SnapshotStep) error {
	if f.volumes.epochOf(s.Volume) == deletedEpoch {
		return f.staleEpoch(s.Volume, 0)
	}
	v, _ := f.layers.versionsOf(s.Volume)
	v, err := v.after(s)
	f.layers.setVersions(s.Volume, v)
	if s.Kind == backend.StepKeep {
		f.mergeDue.Store(true)
	}
	return err
}

// isChunkOf says whether the chunk of op exists as op describes it.
func (r *Replica) isChunkOf(op *backend.Op) bool {
	info, exists := r.chunks.get(op.Chunk.ID)
	return exists && info.volume == op.Volume && info.size == op.Chunk.Size
}

// checkLayered refuses a change that cannot be made in a layer. It comes before the session notes the
// change, so that it can be sent again.
func (f fsm) checkLayered(v versions, op *backend.Op) error {
	if op.Chunk.ID > backend.MaxLayeredChunk && len(v.snapshots) > 0 {
		return fmt.Errorf("%w: the id of %v is too high for a volume with snapshots: remove them", backend.ErrInvalid, op.Chunk.ID)
	}
	if s := f.layers.get(op.Chunk.ID); f.isChunkOf(op) && len(s.lacking(s.spanOf(v, present), op)) > 0 {
		return errOvertaken
	}
	return nil
}

// addLayered adds a change of a volume that has, or had, snapshots to the wave.
func (f fsm) addLayered(w *wave, v versions, op backend.Op) {
	if v.prepared {
		v.prepared = false
		f.layers.setVersions(op.Volume, v)
	}
	f.ensureChunk(w, op.Volume, op.Chunk)
	f.addAtHome(w, f.layers.get(op.Chunk.ID).spanOf(v, present), op)
}

// addAtHome adds a change of the home of a span to the wave.
func (f fsm) addAtHome(w *wave, in span, op backend.Op) {
	s := f.layers.get(op.Chunk.ID)
	if !s.atHome(in, blocksOf(&op)) {
		f.layers.pending[op.Chunk.ID] = s.written(in, &op)
	}
	op.Chunk = layerRef(op.Chunk, s.home(in))
	f.addToLayer(w, op)
}

// addToLayer adds a change of the layer op.Chunk to the wave.
func (f fsm) addToLayer(w *wave, op backend.Op) {
	f.ensureChunk(w, op.Volume, op.Chunk)
	if freesSpace(&op) && op.Len == op.Chunk.Size {
		// In halves, so that the file stays. The entry does not name the layer, so a replay could not
		// tell a file that it has removed from one that is lost: see deletedAgain.
		op.Len /= 2
		w.add(op)
		op.Off = op.Len
	}
	w.add(op)
}

// gatherMove writes those blocks of a move that are not at home yet. While the snapshots of the volume
// stay the same, every change brings its blocks home for good. So the others are as they were read.
func (f fsm) gatherMove(w *wave, m move) (outcome, err error) {
	volume, upTo := splitView(m.view)
	v, some := f.layers.versionsOf(volume)
	info, exists := f.chunks.get(m.chunk)
	s := f.layers.get(m.chunk)
	in := s.spanOf(v, upTo)
	if !some || v.serial != m.serial || in.upTo != upTo || !exists || info.volume != volume {
		return errOvertaken, nil
	}
	blocks := slices.DeleteFunc(m.blocks, func(b Block) bool {
		return int64(b.Index) >= info.size/BlockBytes || s.atHome(in, blockRange{b.Index, b.Index})
	})
	for len(blocks) > 0 {
		op := firstChange(blocks)
		op.Volume, op.Epoch, op.Chunk = volume, storeEpoch, info.ref(m.chunk, f.opts.ID)
		if err := f.makeRoom(w); err != nil {
			return nil, err
		}
		f.addAtHome(w, in, op)
		blocks = blocks[op.Len/BlockBytes:]
	}
	return nil, nil
}

// firstChange writes the first of the blocks, or frees it together with the holes that follow it.
func firstChange(blocks []Block) backend.Op {
	first := blocks[0]
	op := backend.Op{Kind: backend.OpWrite, Off: int64(first.Index) * BlockBytes, Len: BlockBytes, Data: first.Data}
	if first.Hole {
		op.Kind = backend.OpTrim
		for n := 1; n < len(blocks) && blocks[n].Hole && blocks[n].Index == first.Index+n; n++ {
			op.Len += BlockBytes
		}
	}
	return op
}

// unstack returns the files that go when id is deleted: a chunk with all its layers, or one layer if it
// shows nothing. Reads stop using them first.
func (f fsm) unstack(w *wave, volume backend.VolumeID, id backend.ChunkID) (files []backend.ChunkID, err error) {
	chunk, version := splitLayerID(id)
	s := f.layers.get(chunk)
	if version == 0 {
		files = append(files, id)
	}
	if len(s) == 0 {
		return files, nil
	}
	v, living := f.layers.versionsOf(volume)
	unreached := slices.Contains(s.unreached(v), version)
	var left stack
	for _, l := range s {
		if version == 0 || l.version == version && (unreached || l.link == 0 && l.blocks.empty()) {
			files = append(files, layerID(chunk, l.version))
		} else {
			left = append(left, l)
		}
	}
	left.dropIdleLinks()
	f.layers.pending[chunk] = left
	if living && s.hasLinks() {
		return files, f.publishLinks(w, volume, v)
	}
	return files, f.runWave(w)
}
