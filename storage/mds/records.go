package mds

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// Record implements backend.Meta.
func (m *MDS) Record(ctx context.Context, key string) (r backend.Record, err error) {
	if err := backend.CheckRecordKey(key); err != nil {
		return backend.Record{}, err
	}
	r, err = store.Read(ctx, m.db, func(tx store.Txn) (backend.Record, error) { return store.GetRecord(tx, key) })
	switch {
	case err != nil:
		return backend.Record{}, fmt.Errorf("record %q: %w", key, err)
	case r.Version == 0:
		return backend.Record{}, fmt.Errorf("%w: no record %q", backend.ErrNotFound, key)
	}
	return m.db.keys.Unseal(r), nil
}

// Records implements backend.Meta. All records are of one moment.
func (m *MDS) Records(ctx context.Context, prefix string) ([]backend.Record, error) {
	records, _, err := m.RecordChanges(ctx, prefix, 0)
	return records, err
}

// RecordChanges implements backend.Meta. All records are of one moment.
func (m *MDS) RecordChanges(ctx context.Context, prefix string, mark uint64) ([]backend.Record, uint64, error) {
	page, err := m.listRecords(ctx, prefix, "", backend.RecordCursor{Mark: mark}, backend.MaxRecordBytes)
	return page.records, page.mark, err
}

// RecordsSince implements backend.RecordFeed. All records are of one moment.
func (m *MDS) RecordsSince(ctx context.Context, prefix string, cursor backend.RecordCursor) (backend.RecordDelta, error) {
	if cursor.Journal == 0 {
		cursor.Mark = 0
	}
	page, err := m.listRecords(ctx, prefix, "", cursor, math.MaxInt)
	return backend.RecordDelta{Records: page.records, Whole: !page.delta, Next: backend.RecordCursor{Journal: page.journal, Mark: page.mark}}, err
}

// recordPage is a part of a listing.
type recordPage struct {
	records []backend.Record
	more    bool   // other records follow
	journal uint64 // see backend.RecordCursor
	mark    uint64 // above the version of every record
	delta   bool   // records are the changes since the cursor, with the deleted ones
}

// listRecords lists the records after a key, and stops when they have at least the given number of bytes. For a cursor
// without a journal, it lists the records of version since.Mark and later. Otherwise it lists the changes since the
// cursor if the journal has them, and else all records.
func (m *MDS) listRecords(ctx context.Context, prefix, after string, since backend.RecordCursor, bytes int) (p recordPage, err error) {
	for _, text := range []string{prefix, after} {
		if err := backend.CheckRecordPrefix(text); err != nil {
			return p, err
		}
	}
	err = m.db.View(ctx, func(tx store.Txn) error {
		last, err := store.RecordVersions.Last(tx)
		if err != nil {
			return err
		}
		keys, known := m.db.records.changed(prefix, since.Mark, last+1)
		journal := m.db.records.id + 2*uint64(m.db.keys.Len()) // a new store key changes the unsealed data
		p = recordPage{mark: last + 1, journal: journal, delta: known && since.Journal == journal}
		size := 0
		add := func(r backend.Record) bool {
			p.more = size >= bytes
			if !p.more && (r.Version != 0 || p.delta) {
				p.records = append(p.records, m.db.keys.Unseal(r))
				size += len(r.Key) + len(r.Data)
			}
			return !p.more
		}
		switch {
		case since.Mark > p.mark, since.Journal != 0 && !p.delta: // of other metadata, or too old
			return store.ScanRecords(tx, prefix, after, 0, add)
		case !known:
			return store.ScanRecords(tx, prefix, after, since.Mark, add)
		}
		for _, key := range slices.DeleteFunc(keys, func(key string) bool { return key <= after }) {
			if r, err := store.GetRecord(tx, key); err != nil || !add(r) {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return recordPage{}, fmt.Errorf("list records %q: %w", prefix, err)
	}
	return p, nil
}

// PutRecord implements backend.Meta.
func (m *MDS) PutRecord(ctx context.Context, key string, data []byte, version uint64) (uint64, error) {
	if err := backend.CheckRecordKey(key); err != nil {
		return 0, err
	}
	if len(data) > backend.MaxRecordData {
		return 0, fmt.Errorf("%w: record %q of %d bytes: at most %d", backend.ErrInvalid, key, len(data), backend.MaxRecordData)
	}
	next, ofTenant := backend.Record{Key: key, Data: data}, strings.HasPrefix(key, backend.TenantRecords)
	if ofTenant {
		if err := m.checkGroupUpgraded(ctx, "tenant"); err != nil {
			return 0, err
		}
	}
	err := m.updateOnce(ctx, store.PutRecordRequest, func(tx store.Txn) (store.Request, error) {
		old, err := expectRecord(tx, key, version)
		if err == nil && ofTenant {
			err = changeTenant(tx, next)
		}
		if err != nil {
			return store.Request{}, err
		}
		if next.Version, err = store.RecordVersions.Take(tx, 1); err != nil {
			return store.Request{}, err
		}
		return store.Request{Epoch: backend.Epoch(next.Version)}, store.ReplaceRecord(tx, old, &next)
	}, func(_ store.Txn, done store.Request) error {
		next.Version = uint64(done.Epoch)
		return nil
	})
	if err != nil {
		return 0, fmt.Errorf("put record %q: %w", key, err)
	}
	return next.Version, nil
}

// expectRecord returns a record if it has the given version, and ErrConflict otherwise. Version 0 expects that it does
// not exist.
func expectRecord(tx store.Txn, key string, version uint64) (backend.Record, error) {
	found, err := store.GetRecord(tx, key)
	switch {
	case err != nil:
		return backend.Record{}, err
	case found.Version == version:
		return found, nil
	case found.Version == 0:
		return backend.Record{}, fmt.Errorf("%w: it is gone, expected version %d", backend.ErrConflict, version)
	case version == 0:
		return backend.Record{}, fmt.Errorf("%w: it exists, in version %d", backend.ErrConflict, found.Version)
	}
	return backend.Record{}, fmt.Errorf("%w: found version %d, expected %d", backend.ErrConflict, found.Version, version)
}

// DeleteRecord implements backend.Meta.
func (m *MDS) DeleteRecord(ctx context.Context, key string, version uint64) error {
	if err := backend.CheckRecordKey(key); err != nil {
		return err
	}
	if version == 0 {
		return fmt.Errorf("%w: delete record %q of version 0: read it first", backend.ErrInvalid, key)
	}
	err := m.updateOnce(ctx, store.DeleteRecordRequest, func(tx store.Txn) (done store.Request, err error) {
		old, err := expectRecord(tx, key, version)
		if err != nil {
			return done, err
		}
		if _, err := store.RecordVersions.Take(tx, 1); err != nil { // so that RecordChanges returns another mark
			return done, err
		}
		return done, store.ReplaceRecord(tx, old, nil)
	}, doNothing)
	if err != nil {
		return fmt.Errorf("delete record %q: %w", key, err)
	}
	return nil
}
