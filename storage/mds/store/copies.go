package store

import (
	"cmp"
	"encoding/binary"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	copyVersion    = 1
	copyHeaderSize = 29 // version:1 volume:8 index:4 since:4 next:4 ticket:8; the chunks follow as in a segment
)

// Copy is the second set of chunks of a segment that moves. It has the data of the snapshot Since, and is getting that
// of Next. It pins both: see backend.MoveStep.
type Copy struct {
	Volume backend.VolumeID
	backend.Segment
	Since, Next uint32
	Ticket      uint64
}

// At returns the segment of which it is a copy.
func (c Copy) At() SegmentID { return SegmentID{c.Volume, c.Index} }

func (id SegmentID) keyOf(kind byte) []byte { return append([]byte{kind}, id.key()[1:]...) }

func (c Copy) encode() []byte {
	be := binary.BigEndian
	return append(be.AppendUint64(be.AppendUint32(be.AppendUint32(c.At().keyOf(copyVersion), c.Since), c.Next), c.Ticket), encodeSegment(c.Chunks)...)
}

func decodeCopy(b []byte) (c Copy, err error) {
	if len(b) < copyHeaderSize || b[0] != copyVersion {
		return c, fmt.Errorf("%w: copy of a segment that begins with % .6x", errDamaged, b)
	}
	be := binary.BigEndian
	c.Volume, c.Index = backend.VolumeID(be.Uint64(b[1:])), backend.SegmentIndex(be.Uint32(b[9:]))
	c.Since, c.Next, c.Ticket = be.Uint32(b[13:]), be.Uint32(b[17:]), be.Uint64(b[21:])
	c.Chunks, err = decodeSegment(b[copyHeaderSize:])
	return c, err
}

// GetCopy returns the copy of a segment. It has no chunks if there is none.
func GetCopy(tx Txn, at SegmentID) (Copy, error) {
	b, err := tx.Get(at.keyOf(keyCopy))
	if err != nil || b == nil {
		return Copy{Volume: at.Volume, Segment: backend.Segment{Index: at.Index}}, err
	}
	return decodeCopy(b)
}

// CopiesOf returns the copies of a volume's segments, by index, up to the number most.
func CopiesOf(tx Txn, id backend.VolumeID, most int) (all []Copy, err error) {
	err = tx.Scan(binary.BigEndian.AppendUint64([]byte{keyCopy}, uint64(id)), nil, func(_, value []byte) (bool, error) {
		c, err := decodeCopy(value)
		all = append(all, c)
		return len(all) < most, err
	})
	return all, err
}

// PutCopy stores a copy under a new ticket, and moves its pins.
func PutCopy(tx Txn, c *Copy) error {
	old, err := GetCopy(tx, c.At())
	if err == nil {
		c.Ticket, err = SessionIDs.Take(tx, 1) // session ids are unique even across restores
	}
	return cmp.Or(err, ClaimForMoves(tx), pin(tx, *c, 1), pin(tx, old, -1), tx.Put(c.At().keyOf(keyCopy), c.encode()))
}

// DeleteCopy deletes the record of a copy whose chunks have become those of the segment.
func DeleteCopy(tx Txn, c Copy) error {
	return cmp.Or(pin(tx, c, -1), tx.Delete(c.At().keyOf(keyCopy)))
}

// DiscardCopy turns a copy into waste.
func DiscardCopy(tx Txn, c Copy) error {
	return cmp.Or(DeleteCopy(tx, c), PutWaste(tx, Waste{c.Volume, c.Chunks}))
}

func pin(tx Txn, c Copy, step int) error {
	for _, version := range []uint32{c.Since, c.Next} {
		if version == 0 {
			continue
		}
		_, s, err := GetSnapshot(tx, c.Volume.At(version))
		if err != nil {
			return err
		}
		s.Pins += step
		if s.Hidden {
			s.Drop()
		}
		if err := PutSnapshot(tx, s); err != nil {
			return err
		}
	}
	return nil
}

// ClaimForMoves raises the layout version, so that releases which cannot move snapshots refuse the metadata.
func ClaimForMoves(tx Txn) error { return raiseLayout(tx, layoutMoves) }

// Birth returns the id that the first chunk of a segment had before any move. Chunk ids only grow, so it shows which
// snapshots include the segment.
func Birth(tx Txn, at SegmentID, chunks []backend.ChunkRef) (backend.ChunkID, error) {
	id, err := getNumber(tx, at.keyOf(keyBirth))
	return cmp.Or(backend.ChunkID(id), chunks[0].ID), err
}

// KeepBirth stores the Birth of a segment, if its volume has snapshots. Call it before the segment's chunks are
// replaced.
func KeepBirth(tx Txn, at SegmentID, chunks []backend.ChunkRef) error {
	if has, err := HasSnapshots(tx, at.Volume); !has {
		return err
	}
	id, err := Birth(tx, at, chunks)
	return cmp.Or(err, ClaimForMoves(tx), putNumber(tx, at.keyOf(keyBirth), uint64(id)))
}

// Waste is the chunks of a segment that a move has left behind, and that wait for deletion. It may outlast its volume.
type Waste struct {
	Volume backend.VolumeID
	Chunks []backend.ChunkRef
}

func (w Waste) key() []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64([]byte{keyWaste}, uint64(w.Volume)), uint64(w.Chunks[0].ID))
}

// PutWaste stores chunks for their deletion.
func PutWaste(tx Txn, w Waste) error { return tx.Put(w.key(), encodeSegment(w.Chunks)) }

// DeleteWaste deletes the record of deleted chunks, and says whether it was still there.
func DeleteWaste(tx Txn, w Waste) (bool, error) {
	b, err := tx.Get(w.key())
	return b != nil, cmp.Or(err, tx.Delete(w.key()))
}

// AllWaste returns the waste of all volumes.
func AllWaste(tx Txn) (all []Waste, err error) {
	err = tx.Scan([]byte{keyWaste}, nil, func(key, value []byte) (bool, error) {
		chunks, err := decodeSegment(value)
		if err != nil || len(key) != 17 {
			return false, cmp.Or(err, fmt.Errorf("%w: key % x", errDamaged, key))
		}
		all = append(all, Waste{backend.VolumeID(binary.BigEndian.Uint64(key[1:])), chunks})
		return true, nil
	})
	return all, err
}
