package disk

import (
	"os"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

var pageBytes = int64(os.Getpagesize())

// Uncached implements File. A read with RWF_NOWAIT could not be used for it, because that starts to read the missing
// pages.
func (f *osFile) Uncached(off, length int64) int64 {
	first := off &^ (pageBytes - 1)
	pages := (off + length - first + pageBytes - 1) / pageBytes
	return min((pages-f.cachedPages(first, pages))*pageBytes, length)
}

// pageOwner remembers whether the cached pages of a file belong to its own inode. On a stacked file system such as
// overlayfs they belong to a file below it, and cachestat finds none.
type pageOwner struct {
	asked sync.Once
	self  bool
}

// hasCachestat reports whether the system call cachestat is available, and is known to be right about this file.
func (f *osFile) hasCachestat() bool {
	f.pages.asked.Do(func() {
		switch f.kind() {
		case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.TMPFS_MAGIC:
			f.pages.self = true
		}
	})
	return f.pages.self && !f.fs.noCachestat.Load()
}

// cachedPages counts how many of the pages from off on are in the page cache. It uses cachestat if it can, and
// otherwise mincore. If both fail, it counts all pages as cached.
func (f *osFile) cachedPages(off, pages int64) int64 {
	if f.hasCachestat() {
		var stat unix.Cachestat_t
		if unix.Cachestat(uint(f.fd), &unix.CachestatRange{Off: uint64(off), Len: uint64(pages * pageBytes)}, &stat, 0) == nil {
			return int64(stat.Cache)
		}
		f.fs.noCachestat.Store(true)
	}
	mapping, err := unix.Mmap(f.fd, off, int(pages*pageBytes), unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		return pages
	}
	defer unix.Munmap(mapping)
	states := make([]byte, pages)
	_, _, errno := unix.Syscall(unix.SYS_MINCORE, uintptr(unsafe.Pointer(&mapping[0])), uintptr(len(mapping)), uintptr(unsafe.Pointer(&states[0])))
	if errno != 0 {
		return pages
	}
	cached := int64(0)
	for _, state := range states {
		cached += int64(state & 1)
	}
	return cached
}
