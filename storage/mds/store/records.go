package store

import (
	"encoding/binary"
	"fmt"
	"math"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	recordVersion    = 1
	recordHeaderSize = 9 // version of the format:1 version of the record:8
	recordUseSize    = 16
)

func encodeRecord(r backend.Record) []byte {
	b := make([]byte, 0, recordHeaderSize+len(r.Data))
	b = append(b, recordVersion)
	b = binary.BigEndian.AppendUint64(b, r.Version)
	return append(b, r.Data...)
}

// decodeRecord copies the data.
func decodeRecord(key, b []byte) (backend.Record, error) {
	switch {
	case len(key) == 0 || key[0] != keyRecord || backend.CheckRecordKey(string(key[1:])) != nil:
		return backend.Record{}, fmt.Errorf("%w: key % x of a front end's record", errDamaged, key)
	case len(b) < recordHeaderSize || len(b) > recordHeaderSize+backend.MaxRecordData:
		return backend.Record{}, fmt.Errorf("%w: record %q of %d bytes: want %d to %d", errDamaged, key[1:], len(b), recordHeaderSize, recordHeaderSize+backend.MaxRecordData)
	case b[0] != recordVersion:
		return backend.Record{}, fmt.Errorf("%w: record %q of version %d: this program knows %d", errDamaged, key[1:], b[0], recordVersion)
	}
	r := backend.Record{
		Key: string(key[1:]), Version: binary.BigEndian.Uint64(b[1:]),
		Data: append([]byte{}, b[recordHeaderSize:]...),
	}
	if r.Version == 0 {
		return backend.Record{}, fmt.Errorf("%w: record %q of version 0", errDamaged, r.Key)
	}
	return r, nil
}

// GetRecord returns a front end's record, with version 0 if it does not exist.
func GetRecord(tx Txn, key string) (backend.Record, error) {
	b, err := tx.Get(recordKey(key))
	if err != nil || b == nil {
		return backend.Record{Key: key}, err
	}
	return decodeRecord(recordKey(key), b)
}

// ScanRecords calls fn for the records whose keys begin with prefix and come after the key
// after ("" for all), by key, while it returns more. It leaves versions below since out.
func ScanRecords(tx Txn, prefix, after string, since uint64, fn func(backend.Record) (more bool)) error {
	var from []byte
	if after != "" {
		from = append(recordKey(after), 0) // the next possible key
	}
	return tx.Scan(recordKey(prefix), from, func(key, value []byte) (bool, error) {
		if storedVersion(value) < since {
			return true, nil
		}
		r, err := decodeRecord(key, value)
		return err == nil && fn(r), err
	})
}

// storedVersion returns the version of an encoded record without decoding it. A value that is too short gets the
// highest version, so that it is not skipped and decodeRecord reports it.
func storedVersion(b []byte) uint64 {
	if len(b) < recordHeaderSize {
		return math.MaxUint64
	}
	return binary.BigEndian.Uint64(b[1:])
}

// recordUse is the number and the size of all records. It is stored, so that their bounds
// can be checked without reading them.
type recordUse struct{ records, bytes uint64 }

func getRecordUse(tx Txn) (recordUse, error) {
	b, err := tx.Get([]byte(keyRecordUse))
	switch {
	case err != nil || b == nil:
		return recordUse{}, err
	case len(b) != recordUseSize:
		return recordUse{}, fmt.Errorf("%w: use of records in %d bytes: want %d", errDamaged, len(b), recordUseSize)
	}
	return recordUse{binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])}, nil
}

// RecordUse returns how much of backend.MaxRecords and of backend.MaxRecordBytes is used.
func RecordUse(tx Txn) (records, bytes int, err error) {
	use, err := getRecordUse(tx)
	return int(use.records), int(use.bytes), err
}

func (u recordUse) encode() []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, u.records), u.bytes)
}

func (u recordUse) add(r backend.Record) recordUse {
	return recordUse{u.records + 1, u.bytes + uint64(len(r.Key)+len(r.Data))}
}

func (u recordUse) subtract(r backend.Record) (recordUse, error) {
	size := uint64(len(r.Key) + len(r.Data))
	if u.records == 0 || u.bytes < size {
		return recordUse{}, fmt.Errorf("%w: %d records of %d bytes, and one has %d", errDamaged, u.records, u.bytes, size)
	}
	return recordUse{u.records - 1, u.bytes - size}, nil
}

// ReplaceRecord replaces old by next. old has version 0 if the record does not exist yet, and next is nil to delete it.
// Once sealing has begun, it seals the secrets of next. It returns ErrInvalid if the limits on records would be
// exceeded.
func ReplaceRecord(tx Txn, old backend.Record, next *backend.Record) (err error) {
	if next != nil {
		next = new(*next)
		next.Data, err = sealIfBegun(tx, *next)
	}
	if err == nil {
		err = replaceRecord(tx, old, next)
	}
	if err == nil {
		notify(tx, observer.RecordChanged, old.Key)
	}
	return err
}

// ResealRecord stores a record with the same version, whose data differ only in how its secrets are sealed.
func ResealRecord(tx Txn, old, next backend.Record) error {
	if err := claimForSecrets(tx); err != nil {
		return err
	}
	return replaceRecord(tx, old, &next)
}

func replaceRecord(tx Txn, old backend.Record, next *backend.Record) error {
	use, err := getRecordUse(tx)
	if err != nil {
		return err
	}
	if old.Version != 0 {
		if use, err = use.subtract(old); err != nil {
			return err
		}
	}
	if next == nil {
		err = tx.Delete(recordKey(old.Key))
	} else {
		use = use.add(*next)
		if (use.records > backend.MaxRecords || use.bytes > backend.MaxRecordBytes) && !strings.HasPrefix(next.Key, backend.EventRecords) {
			return fmt.Errorf("%w: %d records of %d bytes in all: at most %d and %d: delete some first", backend.ErrInvalid,
				use.records, use.bytes, backend.MaxRecords, backend.MaxRecordBytes)
		}
		err = tx.Put(recordKey(next.Key), encodeRecord(*next))
	}
	if err != nil {
		return err
	}
	return tx.Put([]byte(keyRecordUse), use.encode())
}
