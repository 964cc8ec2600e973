package store

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	spareVersion    = 1
	spareHeaderSize = 6 // version:1 state:1 segment index:4; the chunks follow as in a segment
)

// Spare is the second set of chunks that a segment has while it moves to another pool. A volume has at most one. After
// several segments have switched together, it has the index of the first, and the old chunks of all. So an MDS of 0.5.0
// fences and deletes them too.
type Spare struct {
	backend.Segment
	State SpareState
	// Marks say which copies have replaced the segments after the first. They have a key of their own, and so may be
	// left from an earlier spare that an MDS of 0.5.0 has replaced. They are true even then.
	Marks []backend.ChunkRef
}

// SpareState says what the chunks of a Spare are for.
type SpareState byte

const (
	// NoSpare is the state of a volume that has none.
	NoSpare SpareState = iota
	// SpareFilling chunks get a copy of the segment.
	SpareFilling
	// SpareAbandoned chunks have a copy that will never be used.
	SpareAbandoned
	// SpareReplaced chunks were those of the segment, and readers may still know them.
	SpareReplaced
)

func spareKey(id backend.VolumeID) []byte {
	return binary.BigEndian.AppendUint64([]byte{keySpare}, uint64(id))
}

func marksKey(id backend.VolumeID) []byte {
	return binary.BigEndian.AppendUint64([]byte{keyMarks}, uint64(id))
}

// GetSpare returns the spare of a volume, or the zero value.
func GetSpare(tx Txn, id backend.VolumeID) (Spare, error) {
	b, err := tx.Get(spareKey(id))
	if err != nil || b == nil {
		return Spare{}, err
	}
	s, err := decodeSpare(b)
	if err != nil {
		return s, err
	}
	b, err = tx.Get(marksKey(id))
	if err == nil && b != nil {
		s.Marks, err = decodeSegment(b)
	}
	return s, err
}

// PutSpare stores the spare of a volume. The zero value deletes it.
func PutSpare(tx Txn, id backend.VolumeID, s Spare) error {
	switch {
	case s.State == NoSpare:
		return errors.Join(tx.Delete(spareKey(id)), tx.Delete(marksKey(id)))
	case len(s.Marks) == 0:
		return errors.Join(tx.Put(spareKey(id), s.encode()), tx.Delete(marksKey(id)))
	}
	return errors.Join(tx.Put(spareKey(id), s.encode()), tx.Put(marksKey(id), encodeSegment(s.Marks)))
}

func (s Spare) encode() []byte {
	return append(binary.BigEndian.AppendUint32([]byte{spareVersion, byte(s.State)}, uint32(s.Index)), encodeSegment(s.Chunks)...)
}

func decodeSpare(b []byte) (Spare, error) {
	if len(b) < spareHeaderSize || b[0] != spareVersion || SpareState(b[1]) == NoSpare || SpareState(b[1]) > SpareReplaced {
		return Spare{}, fmt.Errorf("%w: spare segment that begins with % .6x", errDamaged, b)
	}
	chunks, err := decodeSegment(b[spareHeaderSize:])
	return Spare{Segment: backend.Segment{Index: backend.SegmentIndex(binary.BigEndian.Uint32(b[2:])), Chunks: chunks}, State: SpareState(b[1])}, err
}
