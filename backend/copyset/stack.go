package copyset

import (
	"cmp"
	"iter"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// A chunk that was changed after a snapshot has layers above its own file, which is the layer of
// version 0. A snapshot shows of each block the newest layer that has it and is not newer than the
// snapshot. To the store, to raft snapshots, catching up, repair and scrub, a layer is a chunk like any
// other. Which blocks it has is not in its file: that is replicated state.

// The id of a layer has layerBit, the version, and the id of the chunk.
const (
	layerBit  backend.ChunkID = 1 << 63
	layerUnit                 = backend.MaxLayeredChunk + 1
)

func isLayer(id backend.ChunkID) bool { return id&layerBit != 0 }

func layerID(chunk backend.ChunkID, version uint32) backend.ChunkID {
	if version == 0 {
		return chunk
	}
	return layerBit | backend.ChunkID(version)*layerUnit | chunk
}

func splitLayerID(id backend.ChunkID) (chunk backend.ChunkID, version uint32) {
	if !isLayer(id) {
		return id, 0
	}
	return id % layerUnit, uint32(id &^ layerBit / layerUnit)
}

func layerRef(ref backend.ChunkRef, version uint32) backend.ChunkRef {
	ref.ID = layerID(ref.ID, version)
	return ref
}

// blockMap has a bit for each block of a chunk.
type blockMap []uint64

func mapWords(chunkSize int64) int { return int(chunkSize/BlockBytes+63) / 64 }

func (m blockMap) has(block int) bool { return m[block/64]&(1<<(block%64)) != 0 }

func (m blockMap) empty() bool { return slices.Max(m) == 0 }

// with returns a copy in which some blocks are set, or cleared.
func (m blockMap) with(blocks blockRange, set bool) blockMap {
	m = slices.Clone(m)
	for block := blocks.first; block <= blocks.last; block++ {
		m[block/64] &^= 1 << (block % 64)
		if set {
			m[block/64] |= 1 << (block % 64)
		}
	}
	return m
}

type blockRange struct{ first, last int }

func blocksOf(op *backend.Op) blockRange {
	return blockRange{int(op.Off / BlockBytes), int((op.Off + op.Len - 1) / BlockBytes)}
}

type layer struct {
	version uint32
	// link is the version that the chunk was reverted to, 0 for none: see revert.go.
	link   uint32
	blocks blockMap
}

// below returns the newest version that shows through l.
func (l layer) below() uint32 { return cmp.Or(l.link, l.version-1) }

// stack has the layers of a chunk above version 0, oldest first. It is never changed, but replaced.
type stack []layer

// span is the versions from after one snapshot up to the next one, or up to the volume as it is now.
// Nobody tells its layers apart.
type span struct{ from, upTo uint32 }

// present is above all versions: the volume as it is now shows all layers.
const present = ^uint32(0)

// find returns where the layer of a version is, or belongs.
func (s stack) find(version uint32) (int, bool) {
	return slices.BinarySearchFunc(s, version, func(l layer, v uint32) int { return int(l.version) - int(v) })
}

// source returns the layer that shows a block as of a version.
func (s stack) source(block int, upTo uint32) uint32 {
	for _, l := range slices.Backward(s) {
		switch {
		case l.version > upTo:
		case l.blocks.has(block):
			return l.version
		case l.link != 0:
			upTo = l.link
		}
	}
	return 0
}

// home returns the layer that gets all that is written in a span: its oldest, which may be yet to make.
func (s stack) home(in span) uint32 {
	if i, _ := s.find(in.from); in.from != 0 && i < len(s) && s[i].version <= in.upTo {
		return s[i].version
	}
	return in.from
}

// atHome says whether a span shows these blocks from its home.
func (s stack) atHome(in span, blocks blockRange) bool {
	home := s.home(in)
	for block := blocks.first; block <= blocks.last; block++ {
		if s.source(block, in.upTo) != home {
			return false
		}
	}
	return true
}

// written returns the stack after op was made in the home of a span. Its other layers lose the blocks.
func (s stack) written(in span, op *backend.Op) stack {
	home := s.home(in)
	s = slices.Clone(s)
	i, exists := s.find(home)
	if !exists && home != 0 {
		s = slices.Insert(s, i, layer{version: home, blocks: make(blockMap, mapWords(op.Chunk.Size))})
	}
	for ; i < len(s) && s[i].version <= in.upTo; i++ {
		s[i].blocks = s[i].blocks.with(blocksOf(op), s[i].version == home)
	}
	return s
}

// lacking returns the blocks that op covers in part, and whose rest is not in the home of the span.
func (s stack) lacking(in span, op *backend.Op) (blocks []int) {
	for _, border := range [2]int64{op.Off, op.Off + op.Len} {
		if block := int(border / BlockBytes); border%BlockBytes != 0 && !s.atHome(in, blockRange{block, block}) {
			blocks = append(blocks, block)
		}
	}
	return slices.Compact(blocks)
}

// part is a range of bytes that one layer shows.
type part struct {
	version     uint32
	off, length int64
}

// parts splits a range by the layers that show it as of a version.
func (s stack) parts(upTo uint32, off, length int64) iter.Seq[part] {
	return func(yield func(part) bool) {
		for at, end := off, off+length; at < end; {
			version := s.source(int(at/BlockBytes), upTo)
			next := at - at%BlockBytes + BlockBytes
			for next < end && s.source(int(next/BlockBytes), upTo) == version {
				next += BlockBytes
			}
			if !yield(part{version, at, min(next, end) - at}) {
				return
			}
			at = next
		}
	}
}
