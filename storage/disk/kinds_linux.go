package disk

import (
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file has the operations that differ between file systems. FS and File document the exported methods.

// Constants of Linux that package unix lacks.
const (
	zfsMagic = 0x2fc12fc1

	flagNoCOW = 0x00800000 // FS_NOCOW_FL

	iocFiemap    = 0xc020660b // FS_IOC_FIEMAP
	extentLast   = 0x1        // FIEMAP_EXTENT_LAST
	extentShared = 0x2000     // FIEMAP_EXTENT_SHARED
)

// copyOnWriteKinds are the file systems on which an overwrite may take new space.
var copyOnWriteKinds = []uint32{unix.BTRFS_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BCACHEFS_SUPER_MAGIC, zfsMagic}

// kind returns the magic number of the file's file system, 0 if it is not known.
func (f *osFile) kind() uint32 {
	var st unix.Statfs_t
	if unix.Fstatfs(f.fd, &st) != nil {
		return 0
	}
	return uint32(st.Type)
}

// MayCopy implements FS.
func (*osFS) MayCopy(path string) bool {
	var st unix.Statfs_t
	return unix.Statfs(path, &st) == nil && slices.Contains(copyOnWriteKinds, uint32(st.Type))
}

// SpaceLags implements FS.
func (*osFS) SpaceLags(path string) bool {
	var st unix.Statfs_t
	return unix.Statfs(path, &st) == nil && uint32(st.Type) == unix.BTRFS_SUPER_MAGIC
}

// avoidCopying turns off copy-on-write for a new, empty file on btrfs. Otherwise each overwrite takes new space, and an
// old extent is freed only when all of it is overwritten. btrfs then keeps no checksums of the file, but stores have
// their own. If this fails, the file still works, and WritesInPlace returns false.
func (f *osFile) avoidCopying() {
	if f.kind() != unix.BTRFS_SUPER_MAGIC {
		return
	}
	if flags, err := unix.IoctlGetUint32(f.fd, unix.FS_IOC_GETFLAGS); err == nil {
		_ = unix.IoctlSetPointerInt(f.fd, unix.FS_IOC_SETFLAGS, int(flags|flagNoCOW))
	}
}

// WritesInPlace implements File.
func (f *osFile) WritesInPlace(off, length int64) bool {
	switch kind := f.kind(); kind {
	case unix.BTRFS_SUPER_MAGIC:
		flags, err := unix.IoctlGetUint32(f.fd, unix.FS_IOC_GETFLAGS)
		return err == nil && flags&flagNoCOW != 0 && f.isUnshared(off, length)
	case unix.XFS_SUPER_MAGIC:
		return f.isUnshared(off, length)
	default:
		return !slices.Contains(copyOnWriteKinds, kind)
	}
}

// fiemap is struct fiemap with room for some extents.
type fiemap struct {
	start, length           uint64
	flags, mapped, count, _ uint32
	extents                 [32]struct {
		logical, physical, length uint64
		_                         [2]uint64
		flags                     uint32
		_                         [3]uint32
	}
}

// isUnshared says that no reflinked copy and no snapshot shares an extent of the range.
func (f *osFile) isUnshared(off, length int64) bool {
	for from, end := uint64(off), uint64(off+length); from < end; {
		m := fiemap{start: from, length: end - from, count: uint32(len(fiemap{}.extents))}
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(f.fd), iocFiemap, uintptr(unsafe.Pointer(&m))); errno != 0 {
			return false
		}
		for _, e := range m.extents[:min(m.mapped, m.count)] {
			if e.flags&extentShared != 0 {
				return false
			}
			from = e.logical + e.length
			if e.flags&extentLast != 0 {
				return true
			}
		}
		if m.mapped < m.count {
			break
		}
	}
	return true
}

// ExpectSize implements File. XFS preallocates space when a file grows, and keeps it once a later write lands beyond
// it, so scattered small writes take many times their size. To avoid that, the file gets its full length at once.
func (f *osFile) ExpectSize(size int64) {
	var st unix.Stat_t
	if f.kind() == unix.XFS_SUPER_MAGIC && unix.Fstat(f.fd, &st) == nil && st.Size < size {
		_ = unix.Ftruncate(f.fd, size) // it only saves space
	}
}

// HoleAt implements File. Data that is mistaken for a hole would be lost, so it uses SEEK_DATA only on the file systems
// that are tested. Some versions of ZFS report holes in files with recent writes.
func (f *osFile) HoleAt(off, length int64) int64 {
	switch f.kind() {
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.TMPFS_MAGIC:
		data, err := unix.Seek(f.fd, off, unix.SEEK_DATA)
		if err == unix.ENXIO { // No data follows.
			return length
		} else if err == nil {
			return min(data-off, length)
		}
	}
	return 0
}

// Preallocate implements File.
func (f *osFile) Preallocate(size int64) {
	_ = unix.Fallocate(f.fd, 0, 0, size) // otherwise each write allocates its blocks
}
