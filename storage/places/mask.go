package places

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
)

var (
	trimMasked  = planted.MarkRare("a trim met a place that the raft log names")
	maskPunched = planted.MarkRare("the trimmed sectors of a place were freed after the raft log let go of it")
)

// mask has a bit for each sector of a place that must read as zeros, although the place still has its data. A chunk
// must not change a place that the raft log holds, and copying the place would need space, which a trim must not. So
// the chunk masks the trimmed sectors, and frees them later (Unmask).
type mask [maskWords]uint32

const maskWords = Size / sectorBytes / 32

func (k *mask) has(sector int64) bool { return k[sector/32]&(1<<(sector%32)) != 0 }

func (k *mask) add(from, to int64) {
	for sector := from / sectorBytes; sector < to/sectorBytes; sector++ {
		k[sector/32] |= 1 << (sector % 32)
	}
}

// ranges yields where each run of masked bytes begins and ends.
func (k mask) ranges() iter.Seq2[int64, int64] {
	return func(yield func(from, to int64) bool) {
		for first := int64(0); first < Size/sectorBytes; first++ {
			end := first
			for end < Size/sectorBytes && k.has(end) {
				end++
			}
			if end > first && !yield(first*sectorBytes, end*sectorBytes) {
				return
			}
			first = end
		}
	}
}

// apply zeros the masked bytes of b, which begins at off of the place. off may be negative.
func (k mask) apply(b []byte, off int64) {
	for from, to := range k.ranges() {
		from, to = max(from-off, 0), min(to-off, int64(len(b)))
		if from < to {
			clear(b[from:to])
		}
	}
}

// Masks has the non-empty masks of a chunk, by the index of their place in its Map. They must be stored, because a raft
// snapshot may cover a trim while the log still holds the place.
//
// On the disk they follow the map, in sectors of the same form: the 4 words of each mask stand where the map has
// places, and the checksums begin with the complement of the chunk's id. Without masks, these sectors are zeros.
type Masks map[int64]mask

// MaskBytes returns the size on the disk of the masks of a chunk.
func MaskBytes(chunkSize int64) int64 { return MapBytes(maskWords * chunkSize) }

func (all Masks) encode(id backend.ChunkID, chunkSize int64) []byte {
	words := make(Map, maskWords*chunkSize/Size)
	for i, k := range all {
		for n, word := range k {
			words[i*maskWords+int64(n)] = Place(word)
		}
	}
	return words.Encode(^id)
}

// DecodeMasks decodes the MaskBytes that follow a map. It returns backend.ErrChecksum if they are damaged.
func DecodeMasks(b []byte, id backend.ChunkID, chunkSize int64) (Masks, error) {
	if !backend.ValidChunkSize(chunkSize) || int64(len(b)) != MaskBytes(chunkSize) {
		return nil, fmt.Errorf("%w: masks of %d bytes for a chunk of %d", backend.ErrChecksum, len(b), chunkSize)
	}
	all := Masks{}
	for i := range chunkSize / Size {
		var k mask
		for n := range k {
			k[n] = wordAt(b, int(i)*maskWords+n)
		}
		if k != (mask{}) {
			all[i] = k
		}
	}
	if !bytes.Equal(all.encode(id, chunkSize), b) {
		return nil, fmt.Errorf("%w: the masks of %v are damaged", backend.ErrChecksum, id)
	}
	return all, nil
}

func (f *File) masksOff() int64 { return f.lay.MapOff + MapBytes(f.lay.Size) }

// applyMasks zeros the masked bytes of b, which was read at off of the file.
func (f *File) applyMasks(m *mapping, b []byte, off int64) {
	if len(m.masks) == 0 {
		return
	}
	for i := range f.placed(m, off, int64(len(b))) {
		if k, some := m.masks[i]; some {
			k.apply(b, off-f.lay.DataOff-i*Size)
		}
	}
}

// Masked reports whether the file has masks, in memory or on the disk.
func (f *File) Masked() bool {
	m := f.mapping.Load()
	if m == nil {
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.masks) > 0 || len(m.storedMasks) > 0
}

// Zero is a write of zeros within one block. If it covers whole sectors, it never copies a place home.
func (f *File) Zero(off, length int64) error {
	if m := f.mapping.Load(); m != nil && off%sectorBytes == 0 && length%sectorBytes == 0 {
		for i := range f.placed(m, off, length) {
			from := off - f.lay.DataOff - i*Size
			return f.trimPart(m, i, from, from+length)
		}
	}
	_, err := f.WriteAt(zeros[:length], off)
	return err
}

// trimPart makes the whole sectors [from, to) of the i-th place read as zeros, and takes no space for data.
func (f *File) trimPart(m *mapping, i, from, to int64) error {
	if f.mayChange(m.at(i)) {
		return f.zeroInPlace(m, m.at(i), from, to)
	}
	trimMasked.Reached()
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.roomForMasks { // a sync that runs out of space would poison the chunk
		if _, err := f.File.WriteAt(zeros[:MaskBytes(f.lay.Size)], f.masksOff()); err != nil {
			return err
		}
		m.roomForMasks = true
	}
	k := m.masks[i]
	k.add(from, to)
	m.masks[i] = k
	return nil
}

// zeroInPlace frees the whole blocks in the bytes [from, to) of a place, and overwrites the rest with zeros.
func (f *File) zeroInPlace(m *mapping, place Place, from, to int64) error {
	in, err := f.pool.files.use(place.file(), orCreate)
	if err != nil {
		return err
	}
	defer in.done()
	defer m.noteChanges(in, 1)
	overwrite := func(from, to int64) (err error) {
		if from < to {
			_, err = in.WriteAt(zeros[:to-from], place.offset()+from)
		}
		return err
	}
	first, end := (from+blockSize-1)/blockSize*blockSize, to/blockSize*blockSize
	if first >= end {
		return overwrite(from, to)
	}
	err = in.PunchHole(place.offset()+first, end-first)
	if cannotPunch(err) {
		return overwrite(from, to)
	}
	return errors.Join(err, overwrite(from, first), overwrite(end, to))
}

// unmask zeros the masked sectors in the i-th place itself, and drops the mask. The chunk must be the sole holder of
// the place.
func (f *File) unmask(m *mapping, i int64) error {
	k, some := m.masks[i]
	if !some {
		return nil
	}
	for from, to := range k.ranges() {
		if err := f.zeroInPlace(m, m.at(i), from, to); err != nil {
			return err
		}
	}
	maskPunched.Reached()
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.masks, i)
	return nil
}

// CanUnmask says whether Unmask and SyncData would drop a mask. The file must have a map.
func (f *File) CanUnmask() bool {
	m := f.mapping.Load()
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.storedMasks) > len(m.masks) ||
		slices.ContainsFunc(slices.Collect(maps.Keys(m.masks)), func(i int64) bool { return f.mayChange(m.at(i)) })
}

// Unmask frees the masked blocks of the places that have no other holder any more. It counts as a change, although
// the file reads the same afterwards. The file must have a map.
func (f *File) Unmask() error {
	m := f.mapping.Load()
	for _, i := range slices.Sorted(maps.Keys(m.masks)) {
		if !f.mayChange(m.at(i)) {
			continue
		}
		if err := f.unmask(m, i); err != nil {
			return err
		}
	}
	return nil
}
