package state

import (
	"maps"
	"math/bits"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
)

// ChunkInfo is what the log says of a chunk.
type ChunkInfo struct {
	Volume backend.VolumeID
	size   int64
	// gone says that an entry has deleted the chunk, but the store may not have freed it yet.
	gone bool
	// hidden says that an entry has created the chunk, but the store may not have done so yet. Reads do not see it.
	hidden bool
}

func (i ChunkInfo) Ref(id backend.ChunkID, copyset backend.CopysetID) backend.ChunkRef {
	return backend.ChunkRef{ID: id, Copyset: copyset, Size: i.size}
}

// Chunks has the chunks that exist according to the log. The store cannot tell: it has the chunks of other copysets
// too, and may have files that a crash or a removed replica left.
type Chunks struct {
	// mu guards the fields below. Only the state machine changes them.
	mu   sync.RWMutex
	byID map[backend.ChunkID]ChunkInfo
	// newest is the highest id that was ever in byID, apart from layers.
	newest backend.ChunkID
	// mapWords is the sum of MapWords over byID.
	mapWords int
}

func newChunkSet() *Chunks { return &Chunks{byID: make(map[backend.ChunkID]ChunkInfo)} }

// Get returns a chunk that exists after the entries up to the one that is being applied.
func (s *Chunks) Get(id backend.ChunkID) (ChunkInfo, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	info, ok := s.byID[id]
	return info, ok && !info.gone
}

// Shown says whether reads may see a chunk. It follows the store: a new chunk is shown once it is
// made, a deleted one until it is freed.
func (s *Chunks) Shown(id backend.ChunkID) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	info, ok := s.byID[id]
	return ok && !info.hidden
}

// create adds a chunk. It is hidden until publish, unless it was shown before.
func (s *Chunks) create(id backend.ChunkID, info ChunkInfo) {
	s.mu.Lock()
	defer s.mu.Unlock()
	was, ok := s.byID[id]
	info.gone, info.hidden = false, !ok || was.hidden
	s.mapWords += MapWords(info.size) - MapWords(was.size)
	s.byID[id] = info
	if !IsLayer(id) {
		s.newest = max(s.newest, id)
	}
}

// BitmapWords returns the size of a bitmap of the blocks of all chunks and layers, in words of 64 bits.
func (s *Chunks) BitmapWords() int {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.mapWords
}

func (s *Chunks) NewestID() backend.ChunkID {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.newest
}

// remove marks a chunk as gone. publish removes it.
func (s *Chunks) remove(id backend.ChunkID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if info, ok := s.byID[id]; ok {
		info.gone = true
		s.byID[id] = info
	}
}

// publish shows the new ones of these chunks, and forgets the deleted ones. The store has made
// all changes of them.
func (s *Chunks) publish(ids []backend.ChunkID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, id := range ids {
		switch info, ok := s.byID[id]; {
		case ok && info.gone:
			delete(s.byID, id)
			s.mapWords -= MapWords(info.size)
		case ok:
			info.hidden = false
			s.byID[id] = info
		}
	}
}

func (s *Chunks) Ids() []backend.ChunkID {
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
func (s *Chunks) volumes() map[backend.VolumeID]struct{} {
	s.mu.RLock()
	defer s.mu.RUnlock()
	volumes := make(map[backend.VolumeID]struct{})
	for _, info := range s.byID {
		volumes[info.Volume] = struct{}{}
	}
	return volumes
}

// Clone returns a copy of all that the set has.
func (s *Chunks) Clone() map[backend.ChunkID]ChunkInfo {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return maps.Clone(s.byID)
}

func (s *Chunks) replace(with *Chunks) {
	s.mu.Lock()
	s.byID, s.mapWords, s.newest = with.byID, with.mapWords, max(s.newest, with.newest)
	s.mu.Unlock()
}

// MaxChunks bounds the chunks in an encoded state.
const MaxChunks = 1 << 24

// encode writes the number of chunks. For each, in order of id, it writes the difference to the
// id before, the volume, and the binary logarithm of the size. Numbers are uvarints. It is called
// between two waves, when no chunk is gone or hidden.
func (s *Chunks) encode(to *Encoder) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	to.Uvarint(uint64(len(s.byID)))
	last := uint64(0)
	for _, id := range slices.Sorted(maps.Keys(s.byID)) {
		info := s.byID[id]
		to.Uvarint(uint64(id) - last)
		to.Uvarint(uint64(info.Volume))
		to.byte(byte(bits.TrailingZeros64(uint64(info.size))))
		last = uint64(id)
	}
}

func decodeChunkSet(d *decoder) (*Chunks, error) {
	s := newChunkSet()
	id := uint64(0)
	for i := range d.Count("chunks", MaxChunks) {
		step := d.Uvarint("chunk")
		if i > 0 && step == 0 || step > ^uint64(0)-id {
			d.fail("chunk ids not in order")
		}
		id += step
		info := ChunkInfo{Volume: backend.VolumeID(d.Uvarint("volume"))}
		if shift := d.byte("chunk size"); shift < 63 {
			info.size = 1 << shift
		}
		if !backend.ValidChunkSize(info.size) {
			d.fail("chunk size %d", info.size)
		}
		if d.Err != nil {
			return nil, d.Err
		}
		s.byID[backend.ChunkID(id)] = info
		s.mapWords += MapWords(info.size)
		if !IsLayer(backend.ChunkID(id)) {
			s.newest = backend.ChunkID(id) // they are in order
		}
	}
	return s, d.Err
}

// Fill returns the share of its limits that the set would use if each chunk got one more layer. One limit is
// maxMapBytes, for the maps of the layers. The other is MaxChunks, for the files, whose number may double.
func (s *Chunks) Fill(maxMapBytes int64) float64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return max(float64(8*s.mapWords)/float64(maxMapBytes), float64(2*len(s.byID))/MaxChunks)
}
