// Package disk has what stores need of the machine's disks: files, locks, and checks of free space.
package disk

import (
	"errors"
	"fmt"
	"io/fs"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
)

// FS is the file system that stores use. In tests, crashfs takes its place and cuts the power.
// Errors are those of the system calls.
type FS interface {
	// MkdirAll creates a directory and its parents, unless they exist.
	MkdirAll(path string) error
	// ReadDir returns the names in a directory, in any order.
	ReadDir(path string) ([]string, error)
	// Open opens a file for reading and writing. If the file system is read-only, Open succeeds,
	// but changes of the file fail. fs.ErrNotExist.
	Open(path string) (File, error)
	// Create creates a file. fs.ErrExist.
	Create(path string) (File, error)
	// Remove removes a file. fs.ErrNotExist.
	Remove(path string) error
	// SyncDir makes the creation and removal of files in a directory durable.
	SyncDir(path string) error
	// SyncAll makes all of the file system that holds path durable, also the writes of other
	// processes.
	SyncAll(path string) error
	// Allocated returns the bytes that a file takes on disk. fs.ErrNotExist.
	Allocated(path string) (int64, error)
}

// Placer is an FS that tells a file from its copies.
type Placer interface {
	// Place names where a file is. It stays the same for as long as the file exists. A copy, or the
	// same file restored from a backup, has another place. It is "" where the file system cannot tell.
	Place(path string) (string, error)
}

// File is an open file. Writes are durable only after SyncData, though some may be earlier.
type File interface {
	// ReadAt implements io.ReaderAt.
	ReadAt(p []byte, off int64) (int, error)
	// TryReadAt is ReadAt if all of the bytes are in the page cache. If not, it returns
	// ErrWouldBlock, and may have overwritten p.
	TryReadAt(p []byte, off int64) (int, error)
	// WriteAt implements io.WriterAt.
	WriteAt(p []byte, off int64) (int, error)
	// WriteDirect is WriteAt for data that will not be read soon. It bypasses the page cache if the
	// file system supports that, off and the length are multiples of 512, and p is an
	// AlignedBuffer. The data is not durable before SyncData either.
	WriteDirect(p []byte, off int64) (int, error)
	// PunchHole frees the range, which then reads as zeros. The size of the file stays the same.
	// errors.ErrUnsupported.
	PunchHole(off, length int64) error
	// StartSync begins to write the range to the disk, so that SyncData has less to wait for. It
	// promises nothing.
	StartSync(off, length int64)
	// WriteOut is StartSync, but waits until the disk has taken the range. That does not make it durable. An
	// error counts as one of SyncData, which will not report it again.
	WriteOut(off, length int64) error
	// SyncData makes the content and the size durable, but not the file's name; see SyncDir.
	SyncData() error
	Close() error
}

// ErrWouldBlock: some bytes may not be in the page cache.
var ErrWouldBlock = errors.New("read would wait for the disk")

// Error wraps an error of the operating system in the matching error of package backend. what says
// what has failed. A nil error stays nil.
func Error(what string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, unix.ENOSPC), errors.Is(err, unix.EDQUOT):
		return fmt.Errorf("%w: %s: %w", backend.ErrNoSpace, what, err)
	case errors.Is(err, unix.EROFS):
		return fmt.Errorf("%w: %s: %w", backend.ErrReadOnly, what, err)
	case errors.Is(err, unix.EMFILE), errors.Is(err, unix.ENFILE):
		return fmt.Errorf("%w: %s: %w: raise the limit of open files, or lower --max-open-chunks", backend.ErrIO, what, err)
	}
	return fmt.Errorf("%w: %s: %w", backend.ErrIO, what, err)
}

// NotExist says whether err is fs.ErrNotExist.
func NotExist(err error) bool { return errors.Is(err, fs.ErrNotExist) }
