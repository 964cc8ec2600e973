package store

import (
	"encoding/binary"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// RootDirectory holds the names without a '/'.
const RootDirectory = 0

const (
	entryVersion = 1
	entrySize    = 10 // version:1 kind:1 id:8
)

// EntryKind is what a name stands for.
type EntryKind uint8

// The kinds of entries.
const (
	DirectoryEntry EntryKind = iota + 1
	VolumeEntry
)

func (k EntryKind) String() string {
	if k == DirectoryEntry {
		return "directory"
	}
	return "volume"
}

// Entry is the directory or the volume that a name stands for.
type Entry struct {
	Kind EntryKind
	ID   uint64
}

func (e Entry) encode() []byte {
	return binary.BigEndian.AppendUint64([]byte{entryVersion, byte(e.Kind)}, e.ID)
}

func decodeEntry(b []byte) (Entry, error) {
	if len(b) != entrySize {
		return Entry{}, fmt.Errorf("%w: name entry of %d bytes: want %d", errDamaged, len(b), entrySize)
	}
	e := Entry{Kind: EntryKind(b[1]), ID: binary.BigEndian.Uint64(b[2:])}
	if b[0] != entryVersion {
		return Entry{}, fmt.Errorf("%w: name entry of version %d: this program knows %d", errDamaged, b[0], entryVersion)
	}
	if (e.Kind != DirectoryEntry && e.Kind != VolumeEntry) || e.ID == 0 {
		return Entry{}, fmt.Errorf("%w: name entry of kind %d with id %d", errDamaged, b[1], e.ID)
	}
	return e, nil
}

// GetEntry returns the entry of an element in a directory, ok false if there is none.
func GetEntry(tx Txn, directory uint64, element string) (e Entry, ok bool, err error) {
	b, err := tx.Get(nameKey(directory, element))
	if err != nil || b == nil {
		return Entry{}, false, err
	}
	if e, err = decodeEntry(b); err != nil {
		return Entry{}, false, fmt.Errorf("name %q in directory %d: %w", element, directory, err)
	}
	return e, true, nil
}

// PutEntry stores an entry.
func PutEntry(tx Txn, directory uint64, element string, e Entry) error {
	return tx.Put(nameKey(directory, element), e.encode())
}

// DeleteEntry deletes an entry.
func DeleteEntry(tx Txn, directory uint64, element string) error {
	return tx.Delete(nameKey(directory, element))
}

// ScanDirectory calls fn for the entries of a directory, by name, while it returns more.
func ScanDirectory(tx Txn, directory uint64, fn func(Entry) (more bool, err error)) error {
	return tx.Scan(nameKey(directory, ""), nil, func(key, value []byte) (bool, error) {
		e, err := decodeEntry(value)
		if err != nil {
			return false, fmt.Errorf("name key % x: %w", key, err)
		}
		return fn(e)
	})
}

// NamesUnder returns the ids of the volumes in and below a directory, by their names within it. It decodes no
// volume.
func NamesUnder(tx Txn, directory uint64) (map[string]backend.VolumeID, error) {
	return NamesBeginning(tx, directory, "")
}

// NamesBeginning is NamesUnder for the names that begin with start, which has no '/'. It reads no others.
func NamesBeginning(tx Txn, directory uint64, start string) (map[string]backend.VolumeID, error) {
	type place struct {
		path, start string
		id          uint64
	}
	ids := map[string]backend.VolumeID{}
	for todo := []place{{"", start, directory}}; len(todo) > 0; todo = todo[1:] {
		prefix := nameKey(todo[0].id, "")
		err := tx.Scan(nameKey(todo[0].id, todo[0].start), nil, func(key, value []byte) (bool, error) {
			e, err := decodeEntry(value)
			if err != nil {
				return false, fmt.Errorf("name key % x: %w", key, err)
			}
			if name := todo[0].path + string(key[len(prefix):]); e.Kind == DirectoryEntry {
				todo = append(todo, place{name + "/", "", e.ID})
			} else {
				ids[name] = backend.VolumeID(e.ID)
			}
			return true, nil
		})
		if err != nil {
			return nil, err
		}
	}
	return ids, nil
}
