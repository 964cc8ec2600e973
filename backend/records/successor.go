package records

// A rollback on CurveBS replaces a volume by one with a new id. This file records which volume has replaced which, so
// that access that was granted for the old id also holds for the new one.

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
)

// SuccessorPrefix is the key prefix of these records. The old id follows it, and the data is the new id, both in
// decimal. The records are stored beside the rules for NBD clients, so that one poll reads both.
const SuccessorPrefix = "nbd/successor/"

// NoteSuccessor records that the volume with the id now has replaced the one with the id old. It may be repeated.
func NoteSuccessor(ctx context.Context, store backend.RecordStore, old, now backend.VolumeID) error {
	_, err := Update(ctx, store, fmt.Sprint(SuccessorPrefix, uint64(old)), func(backend.Record) ([]byte, error) {
		return fmt.Append(nil, uint64(now)), nil
	})
	return err
}

// Successors has the successor of each volume that was replaced.
type Successors map[backend.VolumeID]backend.VolumeID

// LoadSuccessors reads all records. After an error, the map is empty.
func LoadSuccessors(ctx context.Context, store backend.RecordStore) (Successors, error) {
	all, err := store.Records(ctx, SuccessorPrefix)
	m := Successors{}
	for _, record := range all {
		m.Apply(record)
	}
	return m, err
}

// Apply updates the map with a record that has changed. A deleted or damaged record names no successor.
func (m Successors) Apply(record backend.Record) {
	const maxDigits = 20
	old, err := strconv.ParseUint(strings.TrimPrefix(record.Key, SuccessorPrefix), 10, 64)
	delete(m, backend.VolumeID(old))
	if err != nil || old == 0 || len(record.Data) > maxDigits {
		return
	}
	now, err := strconv.ParseUint(string(record.Data), 10, 64)
	if err == nil {
		m[backend.VolumeID(old)] = backend.VolumeID(now)
	}
}

// Latest returns the id that a volume has after all its rollbacks.
func (m Successors) Latest(id backend.VolumeID) backend.VolumeID {
	for range len(m) { // bounded, because damaged records may form a cycle
		next, replaced := m[id]
		if !replaced {
			break
		}
		id = next
	}
	return id
}
