package store

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	segmentVersion    = 1
	segmentHeaderSize = 4  // version:1 log2(chunk size):1 chunks:2
	segmentChunkSize  = 12 // chunk id:8 copyset id:4
)

// SegmentID names a segment. They sort by volume, then by index.
type SegmentID struct {
	Volume backend.VolumeID
	Index  backend.SegmentIndex
}

func (id SegmentID) key() []byte { return segmentKey(id.Volume, id.Index) }

// GetSegment returns the chunks of a segment, nil if it is not allocated.
func GetSegment(tx Txn, id SegmentID) ([]backend.ChunkRef, error) {
	b, err := tx.Get(id.key())
	if err != nil || b == nil {
		return nil, err
	}
	return decodeSegment(b)
}

// PutSegment stores the chunks of a segment, which all have the same size.
func PutSegment(tx Txn, id SegmentID, chunks []backend.ChunkRef) error {
	return tx.Put(id.key(), encodeSegment(chunks))
}

// DeleteSegment deletes a segment.
func DeleteSegment(tx Txn, id SegmentID) error {
	return errors.Join(tx.Delete(id.key()), tx.Delete(id.keyOf(keyBirth)))
}

// ScanSegments calls fn for the segments of all volumes, in order, from the given one on,
// while it returns more.
func ScanSegments(tx Txn, from SegmentID, fn func(SegmentID, []backend.ChunkRef) (more bool, err error)) error {
	return tx.Scan([]byte{keySegment}, from.key(), func(key, value []byte) (bool, error) {
		volume, index, err := parseSegmentKey(key)
		if err != nil {
			return false, err
		}
		chunks, err := decodeSegment(value)
		if err != nil {
			return false, fmt.Errorf("segment %d of %s: %w", index, volume, err)
		}
		return fn(SegmentID{volume, index}, chunks)
	})
}

func encodeSegment(chunks []backend.ChunkRef) []byte {
	b := make([]byte, 0, segmentHeaderSize+len(chunks)*segmentChunkSize)
	b = append(b, segmentVersion, byte(bits.TrailingZeros64(uint64(chunks[0].Size))))
	b = binary.BigEndian.AppendUint16(b, uint16(len(chunks)))
	for _, c := range chunks {
		b = binary.BigEndian.AppendUint64(b, uint64(c.ID))
		b = binary.BigEndian.AppendUint32(b, uint32(c.Copyset))
	}
	return b
}

func decodeSegment(b []byte) ([]backend.ChunkRef, error) {
	if len(b) < segmentHeaderSize {
		return nil, fmt.Errorf("%w: segment of %d bytes: want at least %d", errDamaged, len(b), segmentHeaderSize)
	}
	if b[0] != segmentVersion {
		return nil, fmt.Errorf("%w: segment of version %d: this program knows %d", errDamaged, b[0], segmentVersion)
	}
	n := int(binary.BigEndian.Uint16(b[2:]))
	if n == 0 || n > backend.MaxChunksPerSegment {
		return nil, fmt.Errorf("%w: segment of %d chunks: want 1 to %d", errDamaged, n, backend.MaxChunksPerSegment)
	}
	if want := segmentHeaderSize + n*segmentChunkSize; len(b) != want {
		return nil, fmt.Errorf("%w: segment of %d chunks in %d bytes: want %d", errDamaged, n, len(b), want)
	}
	size := int64(1) << (b[1] & 63)
	if b[1] > 63 || size < backend.MinChunkSize || size > backend.MaxChunkSize {
		return nil, fmt.Errorf("%w: segment with chunks of 2^%d bytes", errDamaged, b[1])
	}
	chunks := make([]backend.ChunkRef, n)
	for i := range chunks {
		c := b[segmentHeaderSize+i*segmentChunkSize:]
		chunks[i] = backend.ChunkRef{
			ID:      backend.ChunkID(binary.BigEndian.Uint64(c)),
			Copyset: backend.CopysetID(binary.BigEndian.Uint32(c[8:])),
			Size:    size,
		}
		if chunks[i].ID == 0 {
			return nil, fmt.Errorf("%w: segment whose chunk %d has id 0", errDamaged, i)
		}
	}
	return chunks, nil
}
