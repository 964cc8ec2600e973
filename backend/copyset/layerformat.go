package copyset

import (
	"maps"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// The bodies of the commands for snapshots; see command.go. A step is a backend.SnapshotStep:
//
//	 0  volume   u64
//	 8  version  u32
//	12  kind     u8
//	13  count times u32: the versions to keep
//
// A move:
//
//	 0  view     u64  the id of a volume or of a snapshot
//	 8  serial   u64
//	16  chunk id u64
//	24  count times: block u32, with holeBit for a hole; unless it is one, its 4096 bytes
//
// A revert is a backend.Revert:
//
//	 0  snapshot u64
//	 8  epoch    u64
//	16  count times u64: the chunk ids
const (
	revertHeaderSize = 16
	stepHeaderSize   = 13
	moveHeaderSize   = 24
	holeBit          = 1 << 31

	// maxMoveBlocks bounds the blocks of a move, and maxMoveData those of them that are no holes.
	maxMoveBlocks = 4096
	maxMoveData   = 64
)

func encodeStep(s backend.SnapshotStep) []byte {
	data := le.AppendUint64(newCommand(stepHeaderSize+4*len(s.Keep)), uint64(s.Volume))
	data = append(le.AppendUint32(data, s.Version), byte(s.Kind))
	for _, version := range s.Keep {
		data = le.AppendUint32(data, version)
	}
	return data
}

func (c *command) step() (s backend.SnapshotStep, err error) {
	if c.count > backend.MaxSnapshots || len(c.body) != stepHeaderSize+4*c.count {
		return s, badCommand("step with %d versions in %d bytes", c.count, len(c.body))
	}
	s = backend.SnapshotStep{Volume: backend.VolumeID(le.Uint64(c.body)), Version: le.Uint32(c.body[8:]), Kind: backend.StepKind(c.body[12])}
	for version := range slices.Chunk(c.body[stepHeaderSize:], 4) {
		s.Keep = append(s.Keep, le.Uint32(version))
	}
	return s, s.Check()
}

func encodeRevert(r backend.Revert) []byte {
	data := le.AppendUint64(newCommand(revertHeaderSize+8*len(r.Chunks)), uint64(r.Snapshot))
	data = le.AppendUint64(data, uint64(r.Epoch))
	for _, id := range r.Chunks {
		data = le.AppendUint64(data, uint64(id))
	}
	return data
}

func (c *command) revert() (r backend.Revert, err error) {
	if c.count > backend.MaxRevertChunks || len(c.body) != revertHeaderSize+8*c.count {
		return r, badCommand("revert of %d chunks in %d bytes", c.count, len(c.body))
	}
	r = backend.Revert{Snapshot: backend.VolumeID(le.Uint64(c.body)), Epoch: backend.Epoch(le.Uint64(c.body[8:]))}
	for id := range slices.Chunk(c.body[revertHeaderSize:], 8) {
		r.Chunks = append(r.Chunks, backend.ChunkID(le.Uint64(id)))
	}
	return r, r.Check()
}

// move has blocks as a volume or a snapshot shows them, for the home of its span.
type move struct {
	view backend.VolumeID
	// serial is that of the volume's versions before the blocks were read.
	serial uint64
	chunk  backend.ChunkID
	blocks []Block
}

func (m *move) encode() []byte {
	data := newCommand(moveHeaderSize + 4*len(m.blocks) + min(len(m.blocks), maxMoveData)*BlockBytes)
	data = le.AppendUint64(data, uint64(m.view))
	data = le.AppendUint64(data, m.serial)
	data = le.AppendUint64(data, uint64(m.chunk))
	for _, b := range m.blocks {
		if b.Hole {
			data = le.AppendUint32(data, uint32(b.Index)|holeBit)
		} else {
			data = append(le.AppendUint32(data, uint32(b.Index)), b.Data...)
		}
	}
	return data
}

// move decodes a move, whose data refer to the command.
func (c *command) move() (m move, err error) {
	if c.count < 1 || c.count > maxMoveBlocks || len(c.body) < moveHeaderSize {
		return m, badCommand("move of %d blocks in %d bytes", c.count, len(c.body))
	}
	m = move{view: backend.VolumeID(le.Uint64(c.body)), serial: le.Uint64(c.body[8:]), chunk: backend.ChunkID(le.Uint64(c.body[16:]))}
	rest := c.body[moveHeaderSize:]
	for len(rest) >= 4 && len(m.blocks) < c.count {
		b := Block{Index: int(le.Uint32(rest) &^ holeBit), Hole: le.Uint32(rest)&holeBit != 0}
		if rest = rest[4:]; !b.Hole {
			if len(rest) < BlockBytes {
				break
			}
			b.Data, rest = rest[:BlockBytes:BlockBytes], rest[BlockBytes:]
		}
		m.blocks = append(m.blocks, b)
	}
	if len(m.blocks) != c.count || len(rest) != 0 || m.chunk > backend.MaxLayeredChunk {
		return m, badCommand("move of %d blocks of %v has %d, and %d bytes more", c.count, m.chunk, len(m.blocks), len(rest))
	}
	return m, nil
}

// encode writes the table for a raft snapshot. Numbers are uvarints:
//
//	number of volumes, of each in order of id:
//	  id, newest, prepared (0 or 1), serial, number of snapshots, their versions
//	for each layer among the chunks, in order of id, for each word of its map:
//	  one byte, wordEmpty, wordFull or wordMixed; after wordMixed, its 8 bytes
func (t *layerTable) encode(to *pieces, chunks *chunkSet) {
	to.uvarint(uint64(len(t.volumes)))
	for _, id := range slices.Sorted(maps.Keys(t.volumes)) {
		to.uvarint(uint64(id))
		t.volumes[id].encode(to)
	}
	for _, id := range chunks.ids() {
		if chunk, version := splitLayerID(id); version != 0 {
			i, _ := t.stacks[chunk].find(version)
			t.stacks[chunk][i].blocks.encode(to)
		}
	}
}

func decodeLayerTable(d *decoder, chunks *chunkSet) (*layerTable, error) {
	t := newLayerTable()
	last := backend.VolumeID(0)
	for i := range d.count("volumes with snapshots", maxVolumes) {
		id := backend.VolumeID(d.uvarint("volume"))
		if i > 0 && id <= last {
			d.fail("snapshots of %v after those of %v", id, last)
		}
		if t.volumes[id], last = decodeVersions(d), id; d.err != nil {
			return nil, d.err
		}
	}
	for _, id := range chunks.ids() {
		if !isLayer(id) || d.err != nil {
			continue
		}
		chunk, version := splitLayerID(id)
		if version == 0 || chunks.byID[chunk] != chunks.byID[id] {
			d.fail("layer %d of %v does not match its chunk", version, chunk)
		}
		t.stacks[chunk] = append(t.stacks[chunk], layer{version: version, blocks: decodeBlockMap(d, chunks.byID[id].size)})
	}
	if t.empty() {
		d.fail("no volume has snapshots, though the version says so")
	}
	return t, d.err
}

// encodeLinks writes a uvarint for each layer, by chunk and version: its link.
func (t *layerTable) encodeLinks(to *pieces) {
	for _, id := range t.chunkIDs() {
		for _, l := range t.stacks[id] {
			to.uvarint(uint64(l.link))
		}
	}
}

func (t *layerTable) decodeLinks(d *decoder) error {
	for _, id := range t.chunkIDs() {
		for i, l := range t.stacks[id] {
			t.stacks[id][i].link = uint32(d.count("versions below a layer", int(l.version)-1))
		}
	}
	if !t.hasLinks() {
		d.fail("no layer has a link, though the version says so")
	}
	return d.err
}

func (v versions) encode(to *pieces) {
	to.uvarint(uint64(v.newest))
	if v.prepared {
		to.uvarint(1)
	} else {
		to.uvarint(0)
	}
	to.uvarint(v.serial)
	to.uvarint(uint64(len(v.snapshots)))
	for _, version := range v.snapshots {
		to.uvarint(uint64(version))
	}
}

func decodeVersions(d *decoder) versions {
	v := versions{newest: uint32(d.count("versions", backend.MaxVersion-1)), prepared: d.count("prepared snapshots", 1) == 1, serial: d.uvarint("serial")}
	last := 0
	for range d.count("snapshots", maxLiving) {
		version := d.count("versions", int(v.newest))
		if version <= last {
			d.fail("snapshot %d after %d", version, last)
		}
		v.snapshots, last = append(v.snapshots, uint32(version)), version
	}
	return v
}

const (
	wordEmpty = iota
	wordFull
	wordMixed
)

func kindOfWord(word uint64) byte {
	switch word {
	case 0:
		return wordEmpty
	case ^uint64(0):
		return wordFull
	}
	return wordMixed
}

func (m blockMap) encode(to *pieces) {
	for _, word := range m {
		kind := kindOfWord(word)
		if to.byte(kind); kind == wordMixed {
			to.uint64(word)
		}
	}
}

func decodeBlockMap(d *decoder, chunkSize int64) blockMap {
	m := make(blockMap, mapWords(chunkSize))
	for i := range m {
		kind := d.byte("map of a layer")
		switch kind {
		case wordFull:
			m[i] = ^uint64(0)
		case wordMixed:
			m[i] = d.uint64("map of a layer")
		}
		if kindOfWord(m[i]) != kind || m[i]>>(chunkSize/BlockBytes) != 0 {
			d.fail("word %#x of kind %d in the map of a layer", m[i], kind)
		}
	}
	return m
}
