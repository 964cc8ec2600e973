// Package store is the database of the MDS: an ordered key-value store with transactions, in one bbolt file (OpenBolt)
// or in memory (NewMemory), and the records in it. One machine and a cluster use the same interface, and so share every
// rule. There are no queries: whatever must be found needs its own key.
//
// Only this package knows keys and encodings. Functions such as GetVolume and PutVolume read and write typed records in
// a transaction, and keys.go lists all keys. Every record starts with its version and is decoded strictly, so a damaged
// one is an error (backend.ErrIO). The golden bytes in format_test.go catch a change of format.
package store

import (
	"context"
	"time"
)

// Limits of keys and values, in bytes. The largest value is a front end's record of
// backend.MaxRecordData.
const (
	MaxKeySize   = 512
	MaxValueSize = 257 << 10
)

// Store is an ordered key-value store with transactions. All methods may be
// called concurrently.
type Store interface {
	// View runs fn on a consistent snapshot. It waits for no Update.
	View(ctx context.Context, fn func(Txn) error) error

	// Update runs fn and makes its changes durable, all or none, before it
	// returns nil. Updates are serializable. If fn fails, nothing is changed and its
	// error is returned unchanged. fn may run more than once: it must have no effect
	// except on the Txn and on variables that it sets anew each time.
	//
	// Other errors: backend.ErrNoSpace and backend.ErrReadOnly, if nothing was changed;
	// backend.ErrIO, if nobody knows whether the changes are durable.
	Update(ctx context.Context, fn func(Txn) error) error

	// Close waits for running transactions. Later calls fail with backend.ErrClosed.
	Close() error
}

// ChangeCounter is a Store that counts its changes.
type ChangeCounter interface {
	// Changes returns a number that grows with every Update that changes something,
	// whichever process makes it.
	Changes() (uint64, error)
}

// Preallocator is a Store that can reserve disk space for later Updates, so that volumes
// can be opened and removed while the disk is full.
type Preallocator interface {
	// Preallocate reserves so many bytes. Call it regularly: it does nothing while half
	// of them are still free.
	Preallocate(bytes int64) error
}

// Txn is a transaction. It is valid until its function returns, and for one goroutine.
// Callers must not change or keep the slices that it returns, and must not change the
// slices that they pass before the transaction has ended.
type Txn interface {
	// Get returns nil for a missing key. A value is never nil.
	Get(key []byte) ([]byte, error)
	// Put and Delete fail with backend.ErrReadOnly in a View. Deleting a missing key
	// is no error.
	Put(key, value []byte) error
	Delete(key []byte) error
	// Scan calls fn for the keys that start with prefix and are not below from
	// (nil for the first), in ascending order, while fn returns more. fn must not
	// change the transaction.
	Scan(prefix, from []byte, fn func(key, value []byte) (more bool, err error)) error
}

// Leased is a Store that belongs to one of several MDS, for as long as that one leads.
type Leased interface {
	// Lease returns the term, and the time from now during which no other MDS can lead. left is 0 if that is not known.
	Lease() (term uint64, left time.Duration)
	// Confirm returns nil when a quorum has confirmed that this MDS leads. Then each transaction that began after the
	// call has seen every change that was acknowledged before it. ErrClosed if the term ends first.
	Confirm(ctx context.Context) error
	// Applied is the number of the last change.
	Applied() uint64
}
