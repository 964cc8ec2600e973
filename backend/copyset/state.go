package copyset

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"math/bits"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/copyset/raftnet"
)

// chunkInfo is what the log says of a chunk.
type chunkInfo struct {
	volume backend.VolumeID
	size   int64
	// gone: an entry has deleted it, but the store may not have freed it yet.
	gone bool
	// hidden: an entry has made it, but the store may not have done so yet. Reads do not see it.
	hidden bool
}

func (i chunkInfo) ref(id backend.ChunkID, copyset backend.CopysetID) backend.ChunkRef {
	return backend.ChunkRef{ID: id, Copyset: copyset, Size: i.size}
}

// chunkSet has the chunks that exist according to the log. The store does not know: it has the
// chunks of other copysets too, and may have files that a crash or a removed replica left.
type chunkSet struct {
	mu   sync.RWMutex
	byID map[backend.ChunkID]chunkInfo
	// newest is the highest id that was ever in byID, apart from layers.
	newest backend.ChunkID
}

func newChunkSet() *chunkSet { return &chunkSet{byID: make(map[backend.ChunkID]chunkInfo)} }

// get returns a chunk that exists after the entries up to the one that is being applied.
func (s *chunkSet) get(id backend.ChunkID) (chunkInfo, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	info, ok := s.byID[id]
	return info, ok && !info.gone
}

// shown says whether reads may see a chunk. It follows the store: a new chunk is shown once it is
// made, a deleted one until it is freed.
func (s *chunkSet) shown(id backend.ChunkID) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	info, ok := s.byID[id]
	return ok && !info.hidden
}

// create adds a chunk. It is hidden until publish, unless it was shown before.
func (s *chunkSet) create(id backend.ChunkID, info chunkInfo) {
	s.mu.Lock()
	defer s.mu.Unlock()
	was, ok := s.byID[id]
	info.gone, info.hidden = false, !ok || was.hidden
	s.byID[id] = info
	if !isLayer(id) {
		s.newest = max(s.newest, id)
	}
}

func (s *chunkSet) newestID() backend.ChunkID {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.newest
}

// remove marks a chunk as gone. publish removes it.
func (s *chunkSet) remove(id backend.ChunkID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if info, ok := s.byID[id]; ok {
		info.gone = true
		s.byID[id] = info
	}
}

// publish shows the new ones of these chunks, and forgets the deleted ones. The store has made
// all changes of them.
func (s *chunkSet) publish(ids []backend.ChunkID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, id := range ids {
		switch info, ok := s.byID[id]; {
		case ok && info.gone:
			delete(s.byID, id)
		case ok:
			info.hidden = false
			s.byID[id] = info
		}
	}
}

func (s *chunkSet) ids() []backend.ChunkID {
	s.mu.RLock()
	defer s.mu.RUnlock()
	ids := make([]backend.ChunkID, 0, len(s.byID))
	for id, info := range s.byID {
		if !info.gone {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// volumes returns the volumes that have chunks.
func (s *chunkSet) volumes() map[backend.VolumeID]struct{} {
	s.mu.RLock()
	defer s.mu.RUnlock()
	volumes := make(map[backend.VolumeID]struct{})
	for _, info := range s.byID {
		volumes[info.volume] = struct{}{}
	}
	return volumes
}

func (s *chunkSet) replace(with *chunkSet) {
	s.mu.Lock()
	s.byID, s.newest = with.byID, max(s.newest, with.newest)
	s.mu.Unlock()
}

// maxChunks bounds the chunks in an encoded state.
const maxChunks = 1 << 24

// encode writes the number of chunks. For each, in order of id, it writes the difference to the
// id before, the volume, and the binary logarithm of the size. Numbers are uvarints. It is called
// between two waves, when no chunk is gone or hidden.
func (s *chunkSet) encode(to *pieces) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	to.uvarint(uint64(len(s.byID)))
	last := uint64(0)
	for _, id := range slices.Sorted(maps.Keys(s.byID)) {
		info := s.byID[id]
		to.uvarint(uint64(id) - last)
		to.uvarint(uint64(info.volume))
		to.byte(byte(bits.TrailingZeros64(uint64(info.size))))
		last = uint64(id)
	}
}

func decodeChunkSet(d *decoder) (*chunkSet, error) {
	s := newChunkSet()
	id := uint64(0)
	for i := range d.count("chunks", maxChunks) {
		step := d.uvarint("chunk")
		if i > 0 && step == 0 || step > ^uint64(0)-id {
			d.fail("chunk ids not in order")
		}
		id += step
		info := chunkInfo{volume: backend.VolumeID(d.uvarint("volume"))}
		if shift := d.byte("chunk size"); shift < 63 {
			info.size = 1 << shift
		}
		if !backend.ValidChunkSize(info.size) {
			d.fail("chunk size %d", info.size)
		}
		if d.err != nil {
			return nil, d.err
		}
		s.byID[backend.ChunkID(id)] = info
		if !isLayer(backend.ChunkID(id)) {
			s.newest = backend.ChunkID(id) // they are in order
		}
	}
	return s, d.err
}

// state is the replicated state without the content of the chunks.
type state struct {
	volumes *volumeTable
	chunks  *chunkSet
	layers  *layerTable
	// applied is the last entry in it.
	applied uint64
	// ceiling is the newest entry that a block may be from, if it is newer than applied: the
	// block was copied from a replica that was ahead.
	ceiling uint64
}

// An encoded state begins with the version. applied and ceiling (uvarints), volumes and chunks
// follow. Version 1 lists the deleted volumes among the others. It is used while there are few of
// them, so that servers can be upgraded, and downgraded, one after the other. Version 3 is version 2
// with the layers after the chunks. It is used only where volumes have had snapshots. Version 4 adds
// their links, while there are any.
const (
	stateVersionListed = 1
	stateVersionPlain  = 2
	stateVersionLayers = 3
	stateVersion       = 4
)

// maxStateBytes bounds an encoded state: maxChunks of up to 8 bytes, and maxVolumes of up
// to 32, which is a session with few changes in flight.
const maxStateBytes = maxChunks*8 + maxVolumes*32

const _ = uint(raftnet.MaxSnapshotBytes - maxStateBytes) // it can be sent

// version is the oldest that can hold the state.
func (s *state) version() byte {
	switch {
	case !s.layers.empty() && s.layers.hasLinks():
		return stateVersion
	case !s.layers.empty():
		return stateVersionLayers
	case s.volumes.deleted.len() > maxListed:
		return stateVersionPlain
	}
	return stateVersionListed
}

// encode encodes the state in memory.
func (s *state) encode() (*pieces, error) {
	to := new(pieces)
	version := s.version()
	to.byte(version)
	to.uvarint(s.applied)
	to.uvarint(s.ceiling)
	s.volumes.encode(to, version == stateVersionListed)
	s.chunks.encode(to)
	if version >= stateVersionLayers {
		s.layers.encode(to, s.chunks)
	}
	if version == stateVersion {
		s.layers.encodeLinks(to)
	}
	if to.len() > maxStateBytes {
		return nil, fmt.Errorf("%w: raft snapshot of %d bytes, at most %d: spread the chunks over more copysets",
			backend.ErrInvalid, to.len(), maxStateBytes)
	}
	return to, nil
}

// decodeState reads a state from all of from.
func decodeState(from io.Reader) (*state, error) {
	d := &decoder{from: bufio.NewReaderSize(from, 64<<10)}
	version := d.byte("version")
	if d.err == nil && (version < stateVersionListed || version > stateVersion) {
		return nil, fmt.Errorf("%w: raft snapshot of version %d, this server knows up to %d: upgrade it", backend.ErrInvalid, version, stateVersion)
	}
	s := &state{applied: d.uvarint("applied"), ceiling: d.uvarint("ceiling"), layers: newLayerTable()}
	var err error
	if s.volumes, err = decodeVolumeTable(d, version == stateVersionListed); err != nil {
		return nil, err
	}
	if s.chunks, err = decodeChunkSet(d); err != nil {
		return nil, err
	}
	if version >= stateVersionLayers {
		if s.layers, err = decodeLayerTable(d, s.chunks); err != nil {
			return nil, err
		}
	}
	if version == stateVersion {
		if err := s.layers.decodeLinks(d); err != nil {
			return nil, err
		}
	}
	switch _, err := d.from.ReadByte(); err {
	case io.EOF:
		return s, nil
	case nil:
		return nil, fmt.Errorf("%w: raft snapshot: there are bytes after its end", backend.ErrInvalid)
	default:
		return nil, err
	}
}

// decoder reads numbers one after the other. At the first that is missing or invalid it sets err;
// that one and all later ones are 0.
type decoder struct {
	from *bufio.Reader
	err  error
}

func (d *decoder) fail(format string, args ...any) {
	if d.err == nil {
		d.err = fmt.Errorf("%w: raft snapshot: %s", backend.ErrInvalid, fmt.Sprintf(format, args...))
	}
}

func (d *decoder) byte(what string) byte {
	if d.err != nil {
		return 0
	}
	b, err := d.from.ReadByte()
	if err == io.EOF {
		d.fail("%s is missing", what)
	} else {
		d.err = err
	}
	return b
}

func (d *decoder) uvarint(what string) (v uint64) {
	for shift := 0; ; shift += 7 {
		b := d.byte(what)
		// Refuse all but the shortest encoding, whose last byte is not 0.
		if shift > 0 && b == 0 || shift == 63 && b > 1 {
			d.fail("%s is malformed", what)
		}
		if d.err != nil {
			return 0
		}
		v |= uint64(b&0x7f) << shift
		if b < 0x80 {
			return v
		}
	}
}

func (d *decoder) uint64(what string) (v uint64) {
	for shift := 0; shift < 64; shift += 8 {
		v |= uint64(d.byte(what)) << shift
	}
	return v
}

// count reads the number of items that follow, at most most.
func (d *decoder) count(what string, most int) int {
	v := d.uvarint("number of " + what)
	if v > uint64(most) {
		d.fail("%d %s, at most %d", v, what, most)
		return 0
	}
	return int(v)
}
