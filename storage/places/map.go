package places

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// Map has the place of each 64 KiB of a chunk, and 0 for those that are at home, in the chunk's own file.
type Map []Place

func (m Map) all(yield func(Place) bool) {
	for _, p := range m {
		if p != 0 && !yield(p) {
			return
		}
	}
}

// Count returns the number of places.
func (m Map) Count() (n int) {
	for range m.all {
		n++
	}
	return n
}

// A map on the disk is a sequence of sectors; integers are little endian:
//
//	  0  508  127 places, padded with zeros
//	508    4  CRC-32C of the chunk's id (8 bytes), the sector's index (4 bytes) and the places
//
// A sector without places is all zeros. Each sector is valid by itself, so a power cut may leave any mix of old and
// new ones.
const (
	sectorBytes     = 512
	placesPerSector = 127
	sectorSumOff    = 4 * placesPerSector
)

// MapBytes returns the size on the disk of the map of a chunk.
func MapBytes(chunkSize int64) int64 {
	return (chunkSize/Size + placesPerSector - 1) / placesPerSector * sectorBytes
}

func sectorSum(id backend.ChunkID, index int, sector []byte) uint32 {
	seed := le.AppendUint32(le.AppendUint64(nil, uint64(id)), uint32(index))
	return crc32.Update(crc32.Checksum(seed, castagnoli), castagnoli, sector[:sectorSumOff])
}

// Encode returns the map as the file of a chunk has it.
func (m Map) Encode(id backend.ChunkID) []byte {
	b := make([]byte, MapBytes(int64(len(m))*Size))
	for index, places := range slices.Collect(slices.Chunk(m, placesPerSector)) {
		sector := b[index*sectorBytes:][:sectorBytes]
		for i, p := range places {
			le.PutUint32(sector[4*i:], uint32(p))
		}
		if places.Count() > 0 {
			le.PutUint32(sector[sectorSumOff:], sectorSum(id, index, sector))
		}
	}
	return b
}

func wordAt(b []byte, i int) uint32 {
	return le.Uint32(b[i/placesPerSector*sectorBytes+i%placesPerSector*4:])
}

// DecodeMap decodes what Encode has returned. It returns backend.ErrChecksum for anything else.
func DecodeMap(b []byte, id backend.ChunkID, chunkSize int64) (Map, error) {
	if !backend.ValidChunkSize(chunkSize) || int64(len(b)) != MapBytes(chunkSize) {
		return nil, fmt.Errorf("%w: map of %d bytes for a chunk of %d", backend.ErrChecksum, len(b), chunkSize)
	}
	m := make(Map, chunkSize/Size)
	for i := range m {
		m[i] = Place(wordAt(b, i))
	}
	if !bytes.Equal(m.Encode(id), b) || slices.ContainsFunc(m, func(p Place) bool { return p != 0 && p.file() == 0 }) {
		return nil, fmt.Errorf("%w: the map of %v is damaged", backend.ErrChecksum, id)
	}
	return m, nil
}

// Salvage returns the places in the valid sectors of a damaged map, without their positions.
func Salvage(b []byte, id backend.ChunkID) (found Map) {
	for index := range len(b) / sectorBytes {
		sector := b[index*sectorBytes:][:sectorBytes]
		if sectorSum(id, index, sector) != le.Uint32(sector[sectorSumOff:]) {
			continue
		}
		for i := range placesPerSector {
			if p := Place(le.Uint32(sector[4*i:])); p.file() != 0 {
				found = append(found, p)
			}
		}
	}
	return found
}
