package state

import (
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// This file has the state machine's part in snapshots of volumes. Nothing here reads a file: what is written, and
// where, follows from the log alone. So a replay over newer files is as safe as without snapshots.

// ErrOvertaken makes a client send its change again.
var ErrOvertaken = fmt.Errorf("%w: a snapshot was made or removed meanwhile", backend.ErrOverload)

// applyStep applies a step and returns its outcome. The caller has carried out all earlier writes, so reads of a new
// snapshot see every change before the step.
func (m *Machine) applyStep(s backend.SnapshotStep) error {
	if m.Volumes.EpochOf(s.Volume) == DeletedEpoch {
		return m.StaleEpoch(s.Volume, 0)
	}
	v, _ := m.Layers.VersionsOf(s.Volume)
	v, err := v.after(s)
	m.Layers.SetVersions(s.Volume, v)
	if s.Kind == backend.StepKeep {
		m.MergeDue.Store(true)
	}
	return err
}

// IsChunkOf says whether the chunk of op exists as op describes it.
func (m *Machine) IsChunkOf(op *backend.Op) bool {
	info, exists := m.Chunks.Get(op.Chunk.ID)
	return exists && info.Volume == op.Volume && info.size == op.Chunk.Size
}

// versionsFor returns the versions under which a change is made, and whether it goes to a layer. first says that it
// is the first change of a clone here: the versions then have the clone's base, which is stored only if the
// change is made.
func (m *Machine) versionsFor(op *backend.Op) (v Versions, layered, first bool) {
	v, layered = m.Layers.VersionsOf(op.Volume)
	if op.Flags.Has(backend.FlagClone) && !v.Has(backend.CloneBase) {
		return v.withCloneBase(), true, true
	}
	return v, layered, false
}

// checkLayered refuses a change that cannot be made in a layer. It comes before the session notes the
// change, so that it can be sent again.
func (m *Machine) checkLayered(v Versions, op *backend.Op) error {
	if op.Chunk.ID > backend.MaxLayeredChunk && len(v.snapshots) > 0 {
		return fmt.Errorf("%w: the id of %v is too high for a volume with snapshots: remove them", backend.ErrInvalid, op.Chunk.ID)
	}
	if s := m.Layers.get(op.Chunk.ID); m.IsChunkOf(op) && len(s.lacking(s.spanOf(v, Present), op)) > 0 {
		return ErrOvertaken
	}
	return nil
}

// addLayered adds a change of a volume that has, or had, snapshots to w.
func (m *Machine) addLayered(w *Writes, v Versions, op backend.Op) {
	if v.Prepared {
		v.Prepared = false
		m.Layers.SetVersions(op.Volume, v)
	}
	m.ensureChunk(w, op.Volume, op.Chunk)
	m.addAtHome(w, m.Layers.get(op.Chunk.ID).spanOf(v, Present), op)
}

// addAtHome adds to w a change that goes to the home layer of a span: see Stack.home.
func (m *Machine) addAtHome(w *Writes, in span, op backend.Op) {
	s := m.Layers.get(op.Chunk.ID)
	if !s.atHome(in, BlocksOf(&op)) {
		m.Layers.pending[op.Chunk.ID] = s.written(in, &op)
	}
	op.Chunk = LayerRef(op.Chunk, s.home(in))
	m.addToLayer(w, op)
}

// addToLayer adds a change of the layer op.Chunk to w.
func (m *Machine) addToLayer(w *Writes, op backend.Op) {
	m.ensureChunk(w, op.Volume, op.Chunk)
	if FreesSpace(&op) && op.Len == op.Chunk.Size {
		// Trim in two halves, so that the file stays. The entry does not name the layer, so a replay could not
		// distinguish a file that the entry has removed from a lost one: see deletedAgain in package copyset.
		op.Len /= 2
		w.add(op)
		op.Off = op.Len
	}
	w.add(op)
}

// applyMove writes those blocks of a move that are not in the span's home layer yet. While the snapshots of the volume
// stay the same, every change puts its blocks into the home layer, where they stay. So the other blocks have not
// changed since the leader read them.
func (m *Machine) applyMove(w *Writes, mv Move) (outcome, err error) {
	volume, upTo := SplitView(mv.View)
	v, some := m.Layers.VersionsOf(volume)
	info, exists := m.Chunks.Get(mv.Chunk)
	s := m.Layers.get(mv.Chunk)
	in := s.spanOf(v, upTo)
	if !some || v.Serial != mv.Serial || in.upTo != upTo || !exists || info.Volume != volume {
		return ErrOvertaken, nil
	}
	blocks := slices.DeleteFunc(mv.Blocks, func(b Block) bool {
		return int64(b.Index) >= info.size/BlockBytes || s.atHome(in, BlockRange{b.Index, b.Index})
	})
	for len(blocks) > 0 {
		op := firstChange(blocks)
		op.Volume, op.Epoch, op.Chunk = volume, StoreEpoch, info.Ref(mv.Chunk, m.id)
		if err := w.makeRoom(); err != nil {
			return nil, err
		}
		m.addAtHome(w, in, op)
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

// unstack returns the files to remove when id is deleted: a chunk with all its layers, or one layer if it shows
// nothing. Reads stop using them first.
func (m *Machine) unstack(w *Writes, volume backend.VolumeID, id backend.ChunkID) (files []backend.ChunkID, err error) {
	chunk, version := SplitLayerID(id)
	s := m.Layers.get(chunk)
	if version == 0 {
		files = append(files, id)
	}
	if len(s) == 0 {
		return files, nil
	}
	v, living := m.Layers.VersionsOf(volume)
	unreached := slices.Contains(s.unreached(v), version)
	var left Stack
	for _, l := range s {
		if version == 0 || l.Version == version && (unreached || l.Link == 0 && l.Blocks.empty()) {
			files = append(files, LayerID(chunk, l.Version))
		} else {
			left = append(left, l)
		}
	}
	left.dropIdleLinks()
	m.Layers.pending[chunk] = left
	if living && s.hasLinks() {
		return files, m.publishLinks(w, volume, v)
	}
	return files, w.run()
}

// Lacking returns the blocks that have to be moved before a change can be made. It uses the same versions as Admit, so
// a change that lacks nothing is refused only if the state changes meanwhile.
func (m *Machine) Lacking(op *backend.Op) []int {
	v, layered, _ := m.versionsFor(op)
	if !layered || op.Chunk.ID > backend.MaxLayeredChunk || !m.IsChunkOf(op) {
		return nil
	}
	s := m.Layers.Shown(op.Chunk.ID)
	return s.lacking(s.spanOf(v, Present), op)
}

// WaitsForBase says whether a change of a clone needs a move into a layer above the clone's base, although the
// base is not stored yet. No move can do that. It happens where a gateway of release 2 or 3 has created a chunk of
// a flattened clone without backend.FlagClone.
func (m *Machine) WaitsForBase(op *backend.Op) bool {
	_, _, first := m.versionsFor(op)
	return first && len(m.Lacking(op)) > 0
}

// WithLayers adds the layers of chunks.
func (m *Machine) WithLayers(chunks []backend.ChunkRef) []backend.ChunkRef {
	files := slices.Clip(chunks)
	for _, ref := range chunks {
		for _, l := range m.Layers.Shown(ref.ID) {
			files = append(files, LayerRef(ref, l.Version))
		}
	}
	return files
}
