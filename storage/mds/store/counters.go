package store

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/opencurve/curve-nbd/backend"
)

// Counter issues ids, starting at 1, and never the same one twice. Its value is the key under which the last id is
// stored.
type Counter string

// The counters that there are.
const (
	VolumeIDs      Counter = "cvolume"
	DirectoryIDs   Counter = "cdirectory"
	ChunkIDs       Counter = "cchunk"
	SessionIDs     Counter = "csession"
	ServerIDs      Counter = "cserver"
	CopysetIDs     Counter = "ccopyset"
	MemberIDs      Counter = "cmember"
	RecordVersions Counter = "crecord"
	// SkippedChunkIDs is the last chunk id that was skipped: chunks up to it may exist
	// that these metadata do not know.
	SkippedChunkIDs Counter = "cskipped"
)

// Last returns the last id that was issued, or 0 before the first.
func (c Counter) Last(tx Txn) (uint64, error) { return getNumber(tx, []byte(c)) }

// Take issues n ids and returns the first.
func (c Counter) Take(tx Txn, n uint64) (first uint64, err error) {
	last, err := c.Last(tx)
	if err != nil {
		return 0, err
	}
	if last > math.MaxInt64-n {
		return 0, fmt.Errorf("%w: counter %q is used up", backend.ErrNoSpace, c)
	}
	return last + 1, putNumber(tx, []byte(c), last+n)
}

// Skip ensures that no id up to last is issued from now on.
func (c Counter) Skip(tx Txn, last uint64) error {
	now, err := c.Last(tx)
	if err != nil || now >= last {
		return err
	}
	return putNumber(tx, []byte(c), last)
}

// getNumber returns 0 for a missing key.
func getNumber(tx Txn, key []byte) (uint64, error) {
	b, err := tx.Get(key)
	switch {
	case err != nil || b == nil:
		return 0, err
	case len(b) != 8:
		return 0, fmt.Errorf("%w: counter %q of %d bytes: want 8", errDamaged, key, len(b))
	}
	return binary.BigEndian.Uint64(b), nil
}

func putNumber(tx Txn, key []byte, n uint64) error {
	return tx.Put(key, binary.BigEndian.AppendUint64(nil, n))
}
