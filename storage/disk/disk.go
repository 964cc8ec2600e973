// Package disk is the stores' interface to the machine's disks: files, locks, and checks of free space.
//
// Stores do their IO through FS and File, so that tests can simulate power cuts. The real implementation, OS, also has
// the workarounds for particular file systems (kinds_linux.go). Where a method's comment names a default, that is what
// an implementation without the feature does.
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
	// Open opens a file for reading and writing. If the file system is read-only, Open succeeds, but changes of the
	// file fail. It returns fs.ErrNotExist for a missing file.
	Open(path string) (File, error)
	// Create creates a file. It returns fs.ErrExist if the file exists.
	Create(path string) (File, error)
	// Remove removes a file. It returns fs.ErrNotExist for a missing file.
	Remove(path string) error
	// SyncDir makes the creation and removal of files in a directory durable.
	SyncDir(path string) error
	// SyncAll makes all of the file system that holds path durable, also the writes of other
	// processes.
	SyncAll(path string) error
	// Allocated returns the bytes that a file takes on disk. It returns fs.ErrNotExist for a missing file.
	Allocated(path string) (int64, error)
	// MayCopy says whether an overwrite may take new space on the file system that holds path. The default is no.
	MayCopy(path string) bool
	// SpaceLags says that the file system counts written data as used only after its writeback. The default is no.
	SpaceLags(path string) bool
	// CacheID identifies the page cache that holds a file. It changes with every event that may lose unsynced writes: a
	// boot, a new mount of the file system, or a copy of the file. It is "" if that cannot be determined.
	CacheID(path string) string
}

// FileIdentifier is an FS that can distinguish a file from its copies. It has nothing to do with package places.
type FileIdentifier interface {
	// Place returns an identity of the file that stays the same for as long as the file exists. A copy, or the same
	// file restored from a backup, has another identity. It is "" if the file system has no lasting one.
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
	// PunchHole frees the range, which then reads as zeros. The size of the file stays the same. It returns
	// errors.ErrUnsupported if the file system has no holes.
	PunchHole(off, length int64) error
	// StartSync begins to write the range to the disk, so that SyncData has less to wait for. It
	// promises nothing.
	StartSync(off, length int64)
	// WriteOut is StartSync, but waits until the disk has taken the range. That does not make the range durable. The
	// caller must treat an error as a failed SyncData, because SyncData will not report it again.
	WriteOut(off, length int64) error
	// SyncData makes the content and the size durable, but not the file's name; see SyncDir.
	SyncData() error
	// DropCache discards the clean pages of a file from the page cache, if the file has one.
	//
	// After a failed writeback, Linux keeps the pages and marks them clean. They can be read, and a later fsync
	// succeeds without writing them. A process that trusts a file of an earlier process calls DropCache first, so
	// that it reads what the disk has.
	DropCache() error
	// WritesInPlace says that overwriting a range takes no new space. It may read the disk. The default is yes.
	WritesInPlace(off, length int64) bool
	// ExpectSize announces the size to which a sparse file may grow. The file may then have that size at once.
	ExpectSize(size int64)
	// DirectSector returns the alignment with which WriteDirect bypasses the page cache: 512, the default, or 4096.
	// The file must have at least 4096 bytes.
	DirectSector() int64
	// Preallocate gives a new file its size and its blocks, if there is space. On ext4, direct writes to a range without
	// blocks run one at a time.
	Preallocate(size int64)
	// WriteThrough is WriteDirect, and also makes the range durable. It does not write the file's other changes, and
	// their errors are still reported by SyncData. If it returns errors.ErrUnsupported, which is the default, the
	// caller must write and sync by itself.
	WriteThrough(p []byte, off int64) error
	// WriteThroughAsync writes a range past the page cache and makes it durable, without blocking a thread. It does
	// nothing for the file's other changes. If it returns errors.ErrUnsupported, which is the default, the caller must
	// write and sync by itself.
	WriteThroughAsync(p []byte, off int64) error
	// Uncached returns about how many bytes of a range the page cache lacks. It does not read the disk. The default is 0.
	Uncached(off, length int64) int64
	// HoleAt returns the length of the hole at the start of a range: the bytes that have no data in the file system,
	// and so read as zeros. It may return less than the true length. The default is 0.
	HoleAt(off, length int64) int64
	// WriteUncached is WriteDirect for one of many open files: it keeps no second descriptor. The default is WriteAt.
	WriteUncached(p []byte, off int64) error
	// SyncDescriptor returns a descriptor whose fdatasync is all that SyncData would do. The default is none.
	SyncDescriptor() (fd int, ok bool)
	// Mmap maps a range of the file, whose offset is a multiple of 64 KiB. Stores into it outlive the process.
	Mmap(off int64, length int) (Mapping, error)
	Close() error
}

// ErrWouldBlock says that an operation would have to wait for the disk, as for bytes that may not be in the page cache.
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
