package state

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

func EncodeStep(s backend.SnapshotStep) []byte {
	data := le.AppendUint64(NewCommand(stepHeaderSize+4*len(s.Keep)), uint64(s.Volume))
	data = append(le.AppendUint32(data, s.Version), byte(s.Kind))
	for _, version := range s.Keep {
		data = le.AppendUint32(data, version)
	}
	return data
}

func (c *Command) Step() (s backend.SnapshotStep, err error) {
	if c.Count > backend.MaxStoredSnapshots || len(c.Body) != stepHeaderSize+4*c.Count {
		return s, badCommand("step with %d versions in %d bytes", c.Count, len(c.Body))
	}
	s = backend.SnapshotStep{Volume: backend.VolumeID(le.Uint64(c.Body)), Version: le.Uint32(c.Body[8:]), Kind: backend.StepKind(c.Body[12])}
	for version := range slices.Chunk(c.Body[stepHeaderSize:], 4) {
		s.Keep = append(s.Keep, le.Uint32(version))
	}
	return s, s.Check()
}

func EncodeRevert(r backend.Revert) []byte {
	data := le.AppendUint64(NewCommand(revertHeaderSize+8*len(r.Chunks)), uint64(r.Snapshot))
	data = le.AppendUint64(data, uint64(r.Epoch))
	for _, id := range r.Chunks {
		data = le.AppendUint64(data, uint64(id))
	}
	return data
}

func (c *Command) Revert() (r backend.Revert, err error) {
	if c.Count > backend.MaxRevertChunks || len(c.Body) != revertHeaderSize+8*c.Count {
		return r, badCommand("revert of %d chunks in %d bytes", c.Count, len(c.Body))
	}
	r = backend.Revert{Snapshot: backend.VolumeID(le.Uint64(c.Body)), Epoch: backend.Epoch(le.Uint64(c.Body[8:]))}
	for id := range slices.Chunk(c.Body[revertHeaderSize:], 8) {
		r.Chunks = append(r.Chunks, backend.ChunkID(le.Uint64(id)))
	}
	return r, r.Check()
}

// Block is one block of a move. A hole has no Data.
type Block struct {
	Index int
	Hole  bool
	Data  []byte
}

// Move has blocks as a volume or a snapshot shows them, for the home of its span.
type Move struct {
	View backend.VolumeID
	// Serial is that of the volume's versions before the blocks were read.
	Serial uint64
	Chunk  backend.ChunkID
	Blocks []Block
}

func (m *Move) Encode() []byte {
	data := NewCommand(moveHeaderSize + 4*len(m.Blocks) + min(len(m.Blocks), maxMoveData)*BlockBytes)
	data = le.AppendUint64(data, uint64(m.View))
	data = le.AppendUint64(data, m.Serial)
	data = le.AppendUint64(data, uint64(m.Chunk))
	for _, b := range m.Blocks {
		if b.Hole {
			data = le.AppendUint32(data, uint32(b.Index)|holeBit)
		} else {
			data = append(le.AppendUint32(data, uint32(b.Index)), b.Data...)
		}
	}
	return data
}

// Move decodes a move, whose data refer to the command.
func (c *Command) Move() (m Move, err error) {
	if c.Count < 1 || c.Count > maxMoveBlocks || len(c.Body) < moveHeaderSize {
		return m, badCommand("move of %d blocks in %d bytes", c.Count, len(c.Body))
	}
	m = Move{View: backend.VolumeID(le.Uint64(c.Body)), Serial: le.Uint64(c.Body[8:]), Chunk: backend.ChunkID(le.Uint64(c.Body[16:]))}
	rest := c.Body[moveHeaderSize:]
	for len(rest) >= 4 && len(m.Blocks) < c.Count {
		b := Block{Index: int(le.Uint32(rest) &^ holeBit), Hole: le.Uint32(rest)&holeBit != 0}
		rest = rest[4:]
		if !b.Hole {
			if len(rest) < BlockBytes {
				break
			}
			b.Data, rest = rest[:BlockBytes:BlockBytes], rest[BlockBytes:]
		}
		m.Blocks = append(m.Blocks, b)
	}
	if len(m.Blocks) != c.Count || len(rest) != 0 || m.Chunk > backend.MaxLayeredChunk {
		return m, badCommand("move of %d blocks of %v has %d, and %d bytes more", c.Count, m.Chunk, len(m.Blocks), len(rest))
	}
	return m, nil
}

// encode writes the table for a raft snapshot. Numbers are uvarints:
//
//	number of volumes, of each in order of id:
//	  id, newest, prepared (0 or 1), serial, number of snapshots, their versions
//	for each layer among the chunks, in order of id, for each word of its map:
//	  one byte, wordEmpty, wordFull or wordMixed; after wordMixed, its 8 bytes
func (t *Layers) encode(to *Encoder, chunks *Chunks) {
	to.Uvarint(uint64(len(t.volumes)))
	for _, id := range slices.Sorted(maps.Keys(t.volumes)) {
		to.Uvarint(uint64(id))
		t.volumes[id].encode(to)
	}
	for _, id := range chunks.Ids() {
		if chunk, version := SplitLayerID(id); version != 0 {
			i, _ := t.stacks[chunk].Find(version)
			t.stacks[chunk][i].Blocks.encode(to)
		}
	}
}

func decodeLayerTable(d *decoder, chunks *Chunks) (*Layers, error) {
	t := newLayerTable()
	last := backend.VolumeID(0)
	for i := range d.Count("volumes with snapshots", maxVolumes) {
		id := backend.VolumeID(d.Uvarint("volume"))
		if i > 0 && id <= last {
			d.fail("snapshots of %v after those of %v", id, last)
		}
		t.volumes[id], last = decodeVersions(d), id
		if d.Err != nil {
			return nil, d.Err
		}
	}
	for _, id := range chunks.Ids() {
		if !IsLayer(id) || d.Err != nil {
			continue
		}
		chunk, version := SplitLayerID(id)
		if version == 0 || chunks.byID[chunk] != chunks.byID[id] {
			d.fail("layer %d of %v does not match its chunk", version, chunk)
		}
		t.stacks[chunk] = append(t.stacks[chunk], Layer{Version: version, Blocks: decodeBlockMap(d, chunks.byID[id].size)})
	}
	if t.empty() {
		d.fail("no volume has snapshots, though the version says so")
	}
	return t, d.Err
}

// encodeLinks writes a uvarint for each layer, by chunk and version: its link.
func (t *Layers) encodeLinks(to *Encoder) {
	for _, id := range t.ChunkIDs() {
		for _, l := range t.stacks[id] {
			to.Uvarint(uint64(l.Link))
		}
	}
}

func (t *Layers) decodeLinks(d *decoder) error {
	for _, id := range t.ChunkIDs() {
		for i, l := range t.stacks[id] {
			t.stacks[id][i].Link = uint32(d.Count("versions below a layer", int(l.Version)-1))
		}
	}
	if !t.hasLinks() {
		d.fail("no layer has a link, though the version says so")
	}
	return d.Err
}

func (v Versions) encode(to *Encoder) {
	to.Uvarint(uint64(v.Newest))
	if v.Prepared {
		to.Uvarint(1)
	} else {
		to.Uvarint(0)
	}
	to.Uvarint(v.Serial)
	to.Uvarint(uint64(len(v.snapshots)))
	for _, version := range v.snapshots {
		to.Uvarint(uint64(version))
	}
}

func decodeVersions(d *decoder) Versions {
	v := Versions{Newest: uint32(d.Count("versions", backend.MaxVersion-1)), Prepared: d.Count("prepared snapshots", 1) == 1, Serial: d.Uvarint("serial")}
	last := 0
	for range d.Count("snapshots", maxLiveSnapshots) {
		version := d.Count("versions", int(v.Newest))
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

func (m BlockMap) encode(to *Encoder) {
	for _, word := range m {
		kind := kindOfWord(word)
		to.byte(kind)
		if kind == wordMixed {
			to.uint64(word)
		}
	}
}

func decodeBlockMap(d *decoder, chunkSize int64) BlockMap {
	m := make(BlockMap, MapWords(chunkSize))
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
