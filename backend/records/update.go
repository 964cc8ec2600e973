// Package records changes and watches the records that front ends and gateways keep in the metadata.
//
// Many gateways share these records. A change is a compare-and-swap on the record's version, repeated after a
// conflict. A Follower reports which records below a prefix have changed, and a Watcher polls for that. The encoding of a
// record is up to the package that owns its prefix.
package records

import (
	"bytes"
	"context"
	"errors"

	"github.com/opencurve/curve-nbd/backend"
)

// store is what a change needs of backend.RecordStore.
type store interface {
	Record(ctx context.Context, key string) (backend.Record, error)
	PutRecord(ctx context.Context, key string, data []byte, version uint64) (uint64, error)
	DeleteRecord(ctx context.Context, key string, version uint64) error
}

// Update replaces a record by the result of change, and returns the new version. change gets the stored record,
// which has version 0 if there is none, and is called again after each conflict. If it returns nil, Update deletes
// the record. Equal data is written too, so a record can serve as a heartbeat.
func Update(ctx context.Context, s store, key string, change func(old backend.Record) ([]byte, error)) (version uint64, err error) {
	for {
		old, err := s.Record(ctx, key)
		if err != nil && !errors.Is(err, backend.ErrNotFound) {
			return 0, err
		}
		data, err := change(old)
		switch {
		case err != nil:
			return 0, err
		case data == nil:
			err = s.DeleteRecord(ctx, key, old.Version)
		default:
			version, err = s.PutRecord(ctx, key, data, old.Version)
		}
		if !errors.Is(err, backend.ErrConflict) {
			return version, err
		}
	}
}

// maxConflicts bounds how often Edit tries.
const maxConflicts = 32

var errUnchanged = errors.New("record is unchanged")

// Edit is Update for a change that a user waits for. It does not write equal data, and reports whether it has changed
// the record. After maxConflicts conflicts it returns the error busy.
func Edit(ctx context.Context, s store, key string, busy error, change func(old backend.Record) ([]byte, error)) (changed bool, err error) {
	tries := 0
	_, err = Update(ctx, s, key, func(old backend.Record) ([]byte, error) {
		tries++
		if tries > maxConflicts {
			return nil, busy
		}
		data, err := change(old)
		if err == nil && data != nil && old.Version != 0 && bytes.Equal(data, old.Data) {
			err = errUnchanged
		}
		return data, err
	})
	if err == errUnchanged {
		return false, nil
	}
	return err == nil, err
}
