package store

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	bolt "go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"
	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

const (
	// boltOpenTimeout bounds the wait for a file that another process has open: long
	// enough for a process that is just closing it.
	boltOpenTimeout = time.Second
	// boltMapSize is the initial mapping. It takes address space, not memory; to grow it
	// later has to wait for every View to end.
	boltMapSize = 64 << 20
)

var (
	bucketName = []byte("mds")
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

// boltFile is a Store in one bucket of a bbolt file. bbolt has checksums only for its two head
// pages, so each value is stored after a CRC-32C of its key and itself.
//
// A commit costs two disk flushes, whatever its size. So Updates that arrive during a commit
// share the next one (groupcommit.go).
type boltFile struct {
	db   *bolt.DB
	file *os.File // db's
	path string

	preallocated atomic.Int64 // bytes of the file that Preallocate has reserved

	// views counts the read-only transactions, from before they begin until they have ended.
	views atomic.Int64
	// wiped is the page before which Wipe has overwritten all free ones, for the Sealing.Wipe in wiping. Only Wipe uses them.
	wiped  int
	wiping string

	queue *Queue
	// unconfirmed is nil unless a commit is under way, or the last one has failed.
	unconfirmed atomic.Pointer[unconfirmed]

	mu     sync.Mutex
	failed error // guarded by mu; set by the first commit whose outcome is unknown
	broken bool  // guarded by mu; a memory fault has left bbolt's own locks held, so it must not be called
}

// OpenBolt opens or creates the bbolt file at path, and verifies all of it. It returns backend.ErrBusy if another
// process has it open, backend.ErrChecksum if it is damaged, and backend.ErrReadOnly or backend.ErrNoSpace if it cannot
// be written.
func OpenBolt(path string) (Store, error) {
	_, statErr := os.Stat(path)
	db, file, err := openChecked(path, false)
	if err != nil {
		return nil, openError(path, err)
	}
	if errors.Is(statErr, fs.ErrNotExist) {
		// So far only the content of the file is durable, not its name.
		if err := disk.OS().SyncDir(filepath.Dir(path)); err != nil {
			db.Close()
			return nil, openError(path, err)
		}
	}
	return newBoltFile(path, db, file), nil
}

// OpenBoltReadOnly opens the bbolt file at path and never writes to it: every Update fails with
// backend.ErrReadOnly. Several processes may do so at the same time.
func OpenBoltReadOnly(path string) (Store, error) {
	db, file, err := openChecked(path, true)
	if err != nil {
		return nil, openError(path, err)
	}
	return newBoltFile(path, db, file), nil
}

func newBoltFile(path string, db *bolt.DB, file *os.File) *boltFile {
	s := &boltFile{db: db, file: file, path: path}
	s.queue = NewQueue(s.commit)
	return s
}

// openChecked opens the file and reads all its pages. bbolt panics on some kinds of damage, and
// a truncated file causes a fault: it returns both as errors.
func openChecked(path string, readOnly bool) (db *bolt.DB, file *os.File, err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%w: %v", berrors.ErrInvalid, p)
			if file != nil {
				err = errors.Join(err, abandon(file))
			}
		}
	}()
	db, err = bolt.Open(path, 0o600, &bolt.Options{
		Timeout:         boltOpenTimeout,
		ReadOnly:        readOnly,
		FreelistType:    bolt.FreelistMapType,
		InitialMmapSize: boltMapSize,
		OpenFile: func(name string, flag int, mode os.FileMode) (*os.File, error) {
			var err error
			if file, err = os.OpenFile(name, flag, mode); err == nil {
				// After a failed fsync, the page cache may have a commit that the disk lacks. This is only
				// advice, which some file systems refuse.
				_ = unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED)
			}
			return file, err
		},
	})
	if err != nil {
		return nil, nil, err
	}
	if err := db.View(checkPages); err != nil {
		db.Close()
		return nil, nil, err
	}
	if readOnly {
		return db, file, requireBucket(db)
	}
	err = db.Update(func(tx *bolt.Tx) error {
		if tx.Bucket(bucketName) != nil {
			return errHasBucket
		}
		_, err := tx.CreateBucket(bucketName)
		return err
	})
	if err != nil && !errors.Is(err, errHasBucket) {
		db.Close()
		return nil, nil, err
	}
	return db, file, nil
}

// errHasBucket rolls the transaction back, so that opening an existing file does not write to it.
var errHasBucket = errors.New("bucket exists")

// checkPages verifies the tree of pages and the checksum of every value. bbolt panics on some kinds of
// damage; its own Check would do so on another goroutine, where nobody can recover.
func checkPages(tx *bolt.Tx) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%w: %v", berrors.ErrInvalid, p)
		}
	}()
	b := tx.Bucket(bucketName)
	if b == nil {
		if k, _ := tx.Cursor().First(); k != nil {
			return fmt.Errorf("%w: it holds bucket %q, not %q", errForeign, k, bucketName)
		}
		return nil
	}
	var last []byte
	return b.ForEach(func(k, v []byte) error {
		if bytes.Compare(k, last) <= 0 {
			return fmt.Errorf("%w: key % x out of order", berrors.ErrInvalid, k)
		}
		last = k
		_, err := openValue(k, v)
		return err
	})
}

// requireBucket refuses an empty file, which cannot be initialised read-only.
func requireBucket(db *bolt.DB) error {
	err := db.View(func(tx *bolt.Tx) error {
		if tx.Bucket(bucketName) == nil {
			return fmt.Errorf("%w: it is empty", errForeign)
		}
		return nil
	})
	if err != nil {
		db.Close()
	}
	return err
}

var errForeign = errors.New("not a curve-nbd metadata file")

// openError says what is wrong with the file and what to do.
func openError(path string, err error) error {
	switch {
	case errors.Is(err, berrors.ErrTimeout):
		return fmt.Errorf("%w: metadata file %s is open in another process: stop it first", backend.ErrBusy, path)
	case errors.Is(err, errForeign):
		return fmt.Errorf("%w: %s: %w", backend.ErrInvalid, path, err)
	case errors.Is(err, berrors.ErrVersionMismatch):
		return fmt.Errorf("%w: metadata file %s has another bbolt version: use the program that wrote it", backend.ErrNotSupported, path)
	case errors.Is(err, berrors.ErrInvalid), errors.Is(err, berrors.ErrChecksum), errors.Is(err, backend.ErrChecksum),
		errors.Is(err, berrors.ErrInvalidMapping):
		return fmt.Errorf("%w: metadata file %s is damaged (%v): restore it from a backup", backend.ErrChecksum, path, err)
	}
	return fmt.Errorf("open metadata file %s: %w", path, diskError(err))
}

// diskError wraps an error of the file with the matching error of package backend.
func diskError(err error) error {
	switch {
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return fmt.Errorf("%w: %w", backend.ErrNoSpace, err)
	case errors.Is(err, syscall.EROFS), errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%w: %w", backend.ErrReadOnly, err)
	case errors.Is(err, berrors.ErrDatabaseReadOnly):
		return fmt.Errorf("%w: metadata were opened to be read", backend.ErrReadOnly)
	case errors.Is(err, berrors.ErrDatabaseNotOpen):
		return fmt.Errorf("metadata store: %w", backend.ErrClosed)
	}
	return fmt.Errorf("%w: %w", backend.ErrIO, err)
}

func (s *boltFile) View(ctx context.Context, fn func(Txn) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return s.run(false, func(tx *bolt.Tx) error {
		view := &boltTxn{bucket: tx.Bucket(bucketName)}
		if u := s.unconfirmed.Load(); u != nil && u.id == tx.ID() {
			return fn(confirmedTxn{view, u.before})
		}
		return fn(view)
	})
}

// Changes implements ChangeCounter: bbolt numbers its transactions.
func (s *boltFile) Changes() (n uint64, err error) {
	err = s.run(false, func(tx *bolt.Tx) error {
		n = uint64(tx.ID())
		return nil
	})
	return n, err
}

// run is db.View and db.Update, with two differences: it wraps errors of the file, but not those
// of fn, and it returns an error for a page that the disk cannot read.
func (s *boltFile) run(writable bool, fn func(*bolt.Tx) error) (err error) {
	if err := s.usable(writable); err != nil {
		return err
	}
	if !writable {
		s.views.Add(1)
		defer s.views.Add(-1)
	}
	var tx *bolt.Tx
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		p := recover()
		fault, ok := p.(interface{ Addr() uintptr })
		switch {
		case ok:
			err = fmt.Errorf("%w: metadata file %s: page at %#x cannot be read", backend.ErrIO, s.path, fault.Addr())
			s.fail(writable, tx == nil || writable, err)
		case p != nil:
			panic(p)
		}
	}()
	if tx, err = s.db.Begin(writable); err != nil {
		return diskError(err)
	}
	defer tx.Rollback() // no effect after a Commit
	if err := fn(tx); err != nil || !writable {
		return err
	}
	if err := tx.Commit(); err != nil {
		err = fmt.Errorf("metadata file %s: commit: %w", s.path, diskError(err))
		s.fail(!wroteNothing(err), false, err)
		return err
	}
	return nil
}

// usable fails after an error that makes the store unusable.
func (s *boltFile) usable(writable bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.broken || writable {
		return s.failed
	}
	return nil
}

// wroteNothing reports whether a commit failed for lack of space, before it could change the current state. After any
// other failure, especially of a flush, the contents of the disk are unknown.
func wroteNothing(err error) bool {
	var path *fs.PathError
	return errors.As(err, &path) && (errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT))
}

// fail notes that the outcome of an Update is unknown, or that bbolt cannot be used any more.
func (s *boltFile) fail(unknown, broken bool, cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if (unknown || broken) && s.failed == nil {
		s.failed = fmt.Errorf("%w: metadata cannot change since an update failed; restart to find out what the disk holds: %w", backend.ErrIO, cause)
	}
	s.broken = s.broken || broken
}

func (s *boltFile) Close() error {
	s.mu.Lock()
	broken := s.broken
	s.mu.Unlock()
	if broken {
		return abandon(s.file)
	}
	// Closing frees the mapping: it waits for Views and the running commit.
	if err := s.db.Close(); err != nil {
		return fmt.Errorf("close metadata file %s: %w", s.path, diskError(err))
	}
	return nil
}

// abandon closes a file that bbolt cannot close any more. Its mapping stays, so the lock must be
// released explicitly.
func abandon(file *os.File) error {
	return errors.Join(syscall.Flock(int(file.Fd()), syscall.LOCK_UN), file.Close())
}

// boltTxn is a Txn in a bbolt transaction that it may share with others. undo reverts its changes.
type boltTxn struct {
	bucket   *bolt.Bucket
	writable bool
	old      []keyValue // what each change replaced; value nil for nothing
}

type keyValue struct{ key, value []byte }

func (tx *boltTxn) Get(key []byte) ([]byte, error) {
	stored := tx.bucket.Get(key)
	if stored == nil {
		return nil, nil
	}
	return openValue(key, stored)
}

func (tx *boltTxn) Put(key, value []byte) error {
	if err := checkPut(tx.writable, key, value); err != nil {
		return err
	}
	tx.remember(key)
	return tx.bucket.Put(key, sealValue(key, value))
}

func (tx *boltTxn) Delete(key []byte) error {
	if !tx.writable {
		return errViewChanges
	}
	tx.remember(key)
	return tx.bucket.Delete(key)
}

func (tx *boltTxn) remember(key []byte) {
	tx.old = append(tx.old, keyValue{bytes.Clone(key), bytes.Clone(tx.bucket.Get(key))})
}

func (tx *boltTxn) undo() error {
	for i := len(tx.old) - 1; i >= 0; i-- {
		var err error
		if kv := tx.old[i]; kv.value == nil {
			err = tx.bucket.Delete(kv.key)
		} else {
			err = tx.bucket.Put(kv.key, kv.value)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// scanStart returns the least key that a Scan may list.
func scanStart(prefix, from []byte) []byte {
	if bytes.Compare(from, prefix) > 0 {
		return from
	}
	return prefix
}

func (tx *boltTxn) Scan(prefix, from []byte, fn func(key, value []byte) (bool, error)) error {
	c := tx.bucket.Cursor()
	for k, stored := c.Seek(scanStart(prefix, from)); k != nil && bytes.HasPrefix(k, prefix); k, stored = c.Next() {
		value, err := openValue(k, stored)
		if err != nil {
			return err
		}
		if more, err := fn(k, value); err != nil || !more {
			return err
		}
	}
	return nil
}

const valueHeaderSize = 4 // CRC-32C of key and value

func sealValue(key, value []byte) []byte {
	stored := make([]byte, valueHeaderSize, valueHeaderSize+len(value))
	stored = append(stored, value...)
	binary.BigEndian.PutUint32(stored, valueSum(key, value))
	return stored
}

func openValue(key, stored []byte) ([]byte, error) {
	if len(stored) < valueHeaderSize {
		return nil, fmt.Errorf("%w: metadata key % x: %d bytes, want at least %d", backend.ErrChecksum, key, len(stored), valueHeaderSize)
	}
	value := stored[valueHeaderSize:]
	if found, want := valueSum(key, value), binary.BigEndian.Uint32(stored); found != want {
		return nil, fmt.Errorf("%w: metadata key % x: found %#08x, expected %#08x", backend.ErrChecksum, key, found, want)
	}
	return value, nil
}

func valueSum(key, value []byte) uint32 {
	return crc32.Update(crc32.Checksum(key, castagnoli), castagnoli, value)
}
