package state

import (
	"cmp"
	"fmt"
	"iter"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// A chunk that was changed after a snapshot has layers above its own file, which is the layer of version 0. For each
// block, a snapshot shows the newest layer that has the block and is not newer than the snapshot. To the store, to raft
// snapshots, catching up, repair and scrub, a layer is a chunk like any other. The map of the blocks that a layer has
// is replicated state, and not in its file.

// The id of a layer has layerBit, the version, and the id of the chunk.
const (
	layerBit  backend.ChunkID = 1 << 63
	layerUnit                 = backend.MaxLayeredChunk + 1
)

func IsLayer(id backend.ChunkID) bool { return id&layerBit != 0 }

func LayerID(chunk backend.ChunkID, version uint32) backend.ChunkID {
	if version == 0 {
		return chunk
	}
	return layerBit | backend.ChunkID(version)*layerUnit | chunk
}

func SplitLayerID(id backend.ChunkID) (chunk backend.ChunkID, version uint32) {
	if !IsLayer(id) {
		return id, 0
	}
	return id % layerUnit, uint32(id &^ layerBit / layerUnit)
}

func LayerRef(ref backend.ChunkRef, version uint32) backend.ChunkRef {
	ref.ID = LayerID(ref.ID, version)
	return ref
}

// BlockBytes is the unit in which layers have data.
const BlockBytes = 4096

// BlockMap has a bit for each block of a chunk.
type BlockMap []uint64

func MapWords(chunkSize int64) int { return int(chunkSize/BlockBytes+63) / 64 }

func (m BlockMap) has(block int) bool { return m[block/64]&(1<<(block%64)) != 0 }

func (m BlockMap) empty() bool { return slices.Max(m) == 0 }

// with returns a copy in which some blocks are set, or cleared.
func (m BlockMap) with(blocks BlockRange, set bool) BlockMap {
	m = slices.Clone(m)
	for block := blocks.First; block <= blocks.Last; block++ {
		m[block/64] &^= 1 << (block % 64)
		if set {
			m[block/64] |= 1 << (block % 64)
		}
	}
	return m
}

type BlockRange struct{ First, Last int }

func BlocksOf(op *backend.Op) BlockRange {
	return BlockRange{int(op.Off / BlockBytes), int((op.Off + op.Len - 1) / BlockBytes)}
}

type Layer struct {
	Version uint32
	// Link is the version that the chunk was reverted to, 0 for none: see revert.go.
	Link   uint32
	Blocks BlockMap
}

// below returns the newest version that shows through l.
func (l Layer) below() uint32 { return cmp.Or(l.Link, l.Version-1) }

// Stack has the layers of a chunk above version 0, oldest first. It is never changed, but replaced.
type Stack []Layer

// span is the range of versions from after one snapshot up to the next one, or up to Present. No view distinguishes the
// layers within a span, so they can be merged.
type span struct{ from, upTo uint32 }

// Present is above all versions: the volume as it is now shows all layers.
const Present = ^uint32(0)

// Find returns where the layer of a version is, or belongs.
func (s Stack) Find(version uint32) (int, bool) {
	return slices.BinarySearchFunc(s, version, func(l Layer, v uint32) int { return int(l.Version) - int(v) })
}

// Source returns the layer that shows a block as of a version.
func (s Stack) Source(block int, upTo uint32) uint32 {
	for _, l := range slices.Backward(s) {
		switch {
		case l.Version > upTo:
		case l.Blocks.has(block):
			return l.Version
		case l.Link != 0:
			upTo = l.Link
		}
	}
	return 0
}

// home returns the layer that gets all writes in a span. It is the span's oldest layer, which may not exist yet.
func (s Stack) home(in span) uint32 {
	if i, _ := s.Find(in.from); in.from != 0 && i < len(s) && s[i].Version <= in.upTo {
		return s[i].Version
	}
	return in.from
}

// atHome says whether a span shows these blocks from its home.
func (s Stack) atHome(in span, blocks BlockRange) bool {
	home := s.home(in)
	for block := blocks.First; block <= blocks.Last; block++ {
		if s.Source(block, in.upTo) != home {
			return false
		}
	}
	return true
}

// written returns the stack after op was made in the home of a span. Its other layers lose the blocks.
func (s Stack) written(in span, op *backend.Op) Stack {
	home := s.home(in)
	s = slices.Clone(s)
	i, exists := s.Find(home)
	if !exists && home != 0 {
		s = slices.Insert(s, i, Layer{Version: home, Blocks: make(BlockMap, MapWords(op.Chunk.Size))})
	}
	for ; i < len(s) && s[i].Version <= in.upTo; i++ {
		s[i].Blocks = s[i].Blocks.with(BlocksOf(op), s[i].Version == home)
	}
	return s
}

// lacking returns the blocks that op covers only in part, and whose old content is not in the home of the span.
func (s Stack) lacking(in span, op *backend.Op) (blocks []int) {
	for _, border := range [2]int64{op.Off, op.Off + op.Len} {
		if block := int(border / BlockBytes); border%BlockBytes != 0 && !s.atHome(in, BlockRange{block, block}) {
			blocks = append(blocks, block)
		}
	}
	return slices.Compact(blocks)
}

// Part is a range of bytes that one layer shows.
type Part struct {
	Version     uint32
	Off, Length int64
}

// Parts splits a range by the layers that show it as of a version.
func (s Stack) Parts(upTo uint32, off, length int64) iter.Seq[Part] {
	return func(yield func(Part) bool) {
		for at, end := off, off+length; at < end; {
			version := s.Source(int(at/BlockBytes), upTo)
			next := at - at%BlockBytes + BlockBytes
			for next < end && s.Source(int(next/BlockBytes), upTo) == version {
				next += BlockBytes
			}
			if !yield(Part{version, at, min(next, end) - at}) {
				return
			}
			at = next
		}
	}
}

// SplitView returns the volume of an id, and the newest version that it shows.
func SplitView(id backend.VolumeID) (volume backend.VolumeID, upTo uint32) {
	volume, snapshot := id.Split()
	return volume, cmp.Or(snapshot, Present)
}

func IsSnapshot(id backend.VolumeID) bool {
	_, version := id.Split()
	return version != 0
}

// CheckAddress refuses operations that would get around the layers.
func CheckAddress(op *backend.Op) error {
	if IsLayer(op.Chunk.ID) {
		return fmt.Errorf("%w: the id of %v is reserved for layers", backend.ErrInvalid, op.Chunk.ID)
	}
	if IsSnapshot(op.Volume) && op.Kind.Changes() {
		return fmt.Errorf("a snapshot is %w", backend.ErrReadOnly)
	}
	return nil
}
