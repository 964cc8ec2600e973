// Package filesys has the operations that only some implementations of disk.FS and disk.File offer. Each
// function says what it does for an implementation that lacks the operation.
package filesys

import "github.com/opencurve/curve-nbd/backend/disk"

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
