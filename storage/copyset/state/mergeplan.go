package state

import "github.com/opencurve/curve-nbd/backend"

// MergeWork is a layer to merge or delete: one that is not the home of its span, or that no snapshot and not the volume
// reaches. View is the volume or snapshot that shows that span, and Blocks are the blocks still to move.
type MergeWork struct {
	View    backend.VolumeID
	Chunk   backend.ChunkRef
	version uint32
	Blocks  []int
}

// NextMerge returns a layer of a chunk that can be merged or deleted, if there is one. A fenced chunk has none: it
// cannot be read, and will be deleted with all its layers.
func (m *Machine) NextMerge(id backend.ChunkID) (work MergeWork, some bool) {
	if m.IsFenced(id) {
		return work, false
	}
	info, _ := m.Chunks.Get(id)
	s := m.Layers.Shown(id) // read the stack first: older versions would give a newer layer the wrong span
	v, some := m.Layers.VersionsOf(info.Volume)
	if unreached := s.unreached(v); some && len(unreached) > 0 {
		return MergeWork{View: info.Volume, Chunk: info.Ref(id, m.id), version: unreached[0]}, true
	}
	for _, l := range s {
		in := s.spanOf(v, l.Version)
		readable := in.upTo == Present || v.Has(in.upTo) // no view shows a span that ends only at a link
		if !some || !readable || s.home(in) == l.Version {
			continue
		}
		work = MergeWork{View: info.Volume, Chunk: info.Ref(id, m.id), version: l.Version}
		if in.upTo != Present {
			work.View = info.Volume.At(in.upTo)
		}
		for block := range len(l.Blocks) * 64 {
			if l.Blocks.has(block) {
				work.Blocks = append(work.Blocks, block)
			}
		}
		return work, true
	}
	return work, false
}

// EncodeDelete returns the command that deletes the layer.
func (w MergeWork) EncodeDelete() []byte {
	volume, _ := w.View.Split()
	return EncodeDelete(volume, []backend.ChunkRef{LayerRef(w.Chunk, w.version)})
}

// ReadMove reads as many of the blocks as fit into one Move.
func (m *Machine) ReadMove(view backend.VolumeID, chunk backend.ChunkRef, blocks []int, read func(*backend.Op) error) (Move, error) {
	volume, _ := view.Split()
	v, _ := m.Layers.VersionsOf(volume)
	mv := Move{View: view, Serial: v.Serial, Chunk: chunk.ID}
	room := make([]byte, min(len(blocks), maxMoveData)*BlockBytes)
	for i := 0; i < min(len(blocks), maxMoveBlocks) && len(room) > 0; i++ {
		op := &backend.Op{
			Kind: backend.OpRead, Volume: view, Epoch: m.Volumes.EpochOf(volume),
			Chunk: chunk, Off: int64(blocks[i]) * BlockBytes, Len: BlockBytes, Data: room[:BlockBytes],
		}
		if err := read(op); err != nil {
			return mv, err
		}
		b := Block{Index: blocks[i], Hole: op.Hole}
		if !b.Hole {
			b.Data, room = op.Data, room[BlockBytes:]
		}
		mv.Blocks = append(mv.Blocks, b)
	}
	return mv, nil
}
