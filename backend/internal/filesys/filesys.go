// Package filesys has the operations that only some implementations of disk.FS and disk.File offer. Each
// function says what it does for an implementation that lacks the operation.
package filesys

import (
	"errors"

	"github.com/opencurve/curve-nbd/backend/disk"
)

// DropCache discards the clean pages of a file from the page cache, if the file has one.
//
// After a failed writeback, Linux keeps the pages and marks them clean. They can be read, and a later fsync
// succeeds without writing them. A process that trusts a file of an earlier process calls DropCache first, so
// that it reads what the disk has.
func DropCache(f disk.File) error {
	if cached, ok := f.(interface{ DropCache() error }); ok {
		return cached.DropCache()
	}
	return nil
}

// OpenStored opens a file so that reads return what the disk has: see DropCache.
func OpenStored(fsys disk.FS, path string) (disk.File, error) {
	f, err := fsys.Open(path)
	if err != nil {
		return nil, err
	}
	if err := DropCache(f); err != nil {
		_ = f.Close() // nothing was written
		return nil, err
	}
	return f, nil
}

// MayCopy says whether an overwrite may take new space on the file system that holds path. The default is no.
func MayCopy(fsys disk.FS, path string) bool {
	kind, ok := fsys.(interface{ MayCopy(string) bool })
	return ok && kind.MayCopy(path)
}

// SpaceLags says that the file system counts written data as used only after its writeback. The default is no.
func SpaceLags(fsys disk.FS, path string) bool {
	kind, ok := fsys.(interface{ SpaceLags(string) bool })
	return ok && kind.SpaceLags(path)
}

// WritesInPlace says that overwriting a range takes no new space. It may read the disk. The default is yes.
func WritesInPlace(f disk.File, off, length int64) bool {
	kind, ok := f.(interface{ WritesInPlace(off, length int64) bool })
	return !ok || kind.WritesInPlace(off, length)
}

// ExpectSize announces the size to which a sparse file may grow. The file may then have that size at once.
func ExpectSize(f disk.File, size int64) {
	if kind, ok := f.(interface{ ExpectSize(int64) }); ok {
		kind.ExpectSize(size)
	}
}

// DirectSector returns the alignment with which WriteDirect bypasses the page cache: 512, the default, or 4096.
// The file must have at least 4096 bytes.
func DirectSector(f disk.File) int64 {
	if kind, ok := f.(interface{ DirectSector() int64 }); ok {
		return kind.DirectSector()
	}
	return 512
}

// Preallocate gives a new file its size and its blocks, if there is space. On ext4, direct writes to a range without
// blocks run one at a time.
func Preallocate(f disk.File, size int64) {
	if kind, ok := f.(interface{ Preallocate(int64) }); ok {
		kind.Preallocate(size)
	}
}

// WriteThrough is WriteDirect, and makes that range durable. It neither writes the other changes of the file nor
// takes their errors from SyncData. After errors.ErrUnsupported, the default, the caller writes and syncs itself.
func WriteThrough(f disk.File, p []byte, off int64) error {
	if kind, ok := f.(interface{ WriteThrough([]byte, int64) error }); ok {
		return kind.WriteThrough(p, off)
	}
	return errors.ErrUnsupported
}

// WriteThroughAsync writes a range past the page cache and makes it durable, without blocking a thread. It does nothing
// for other changes of the file. After errors.ErrUnsupported, the default, the caller writes and syncs itself.
func WriteThroughAsync(f disk.File, p []byte, off int64) error {
	if kind, ok := f.(interface{ WriteThroughAsync([]byte, int64) error }); ok {
		return kind.WriteThroughAsync(p, off)
	}
	return errors.ErrUnsupported
}

// Uncached returns about how many bytes of a range the page cache lacks. It does not read the disk. The default is 0.
func Uncached(f disk.File, off, length int64) int64 {
	if kind, ok := f.(interface{ Uncached(off, length int64) int64 }); ok {
		return kind.Uncached(off, length)
	}
	return 0
}

// HoleAt returns how many of the bytes of a range, from its start on, have no data in the file system, and so would read
// as zeros. It may return less than that. The default is 0.
func HoleAt(f disk.File, off, length int64) int64 {
	if kind, ok := f.(interface{ HoleAt(off, length int64) int64 }); ok {
		return kind.HoleAt(off, length)
	}
	return 0
}

// ReadDirect fills p from the disk, and adds nothing to the page cache. It sees all earlier writes, because the kernel
// first writes the range's dirty pages back. It fails unless p and off are aligned to the disk's sectors, and the file
// has the whole range. The default is errors.ErrUnsupported.
func ReadDirect(f disk.File, p []byte, off int64) error {
	var one Reads
	one.Add(f, p, off)
	return one.Finish()
}

// WriteUncached is WriteDirect for one of many open files: it keeps no second descriptor. The default is WriteAt.
func WriteUncached(f disk.File, p []byte, off int64) error {
	if kind, ok := f.(interface{ WriteUncached([]byte, int64) error }); ok {
		return kind.WriteUncached(p, off)
	}
	_, err := f.WriteAt(p, off)
	return err
}
