package disk

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Mapping is a part of a file in memory. An access faults if the file system cannot serve it.
type Mapping struct {
	Bytes []byte
	Unmap func() error
}

func (f *osFile) Mmap(off int64, length int) (Mapping, error) {
	return f.mmap(off, length, unix.MAP_SHARED)
}

// Mmap maps the file privately, so that stores into the mapping never reach it.
func (f readOnlyFile) Mmap(off int64, length int) (Mapping, error) {
	return f.mmap(off, length, unix.MAP_PRIVATE)
}

func (f *osFile) mmap(off int64, length, flags int) (Mapping, error) {
	b, err := unix.Mmap(f.fd, off, length, unix.PROT_READ|unix.PROT_WRITE, flags)
	return Mapping{Bytes: b, Unmap: func() error { return unix.Munmap(b) }}, err
}

// CacheID implements FS. It combines the identities of the boot, of the mount, and of the file.
func (o *osFS) CacheID(path string) string {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	place, err := o.Place(path)
	if err != nil {
		return ""
	}
	mount := mountOf(path)
	if mount == "" {
		return ""
	}
	return fmt.Sprintf("%s %s %s", strings.TrimSpace(string(boot)), mount, place)
}

// ShowsItsMount reports whether a file is on a disk whose file system has the same CacheID in every container.
func ShowsItsMount(path string) bool { return strings.HasPrefix(mountOf(path), "/sys/fs/") }

// mountOf returns an identity that stays the same from when the file system of path is mounted until its last mount
// ends, within one boot. It returns "" if there is none.
//
// The mount id is only a fallback, because it differs in each container, and in each start of a service with a mount
// namespace. Instead, mountOf uses the inode number of the file system's directory in /sys/fs. The kernel keeps that
// directory for exactly this period, and does not reuse the number.
func mountOf(path string) string {
	var fs unix.Statfs_t
	var file unix.Statx_t
	if unix.Statfs(path, &fs) != nil || unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_MNT_ID_UNIQUE, &file) != nil {
		return ""
	}
	device, _ := os.Readlink(fmt.Sprintf("/sys/dev/block/%d:%d", file.Dev_major, file.Dev_minor))
	var dir string
	switch kind := uint32(fs.Type); {
	case kind == unix.TMPFS_MAGIC:
		return "tmpfs" // Its files end with it.
	case kind == unix.EXT4_SUPER_MAGIC && device != "":
		dir = "/sys/fs/ext4/" + filepath.Base(device)
	case kind == unix.XFS_SUPER_MAGIC && device != "":
		dir = "/sys/fs/xfs/" + filepath.Base(device)
	case kind == unix.BTRFS_SUPER_MAGIC:
		dir = btrfsDir(path)
	}
	var sys unix.Stat_t
	if unix.Stat(dir, &sys) == nil {
		return fmt.Sprintf("%s:%d", dir, sys.Ino)
	}
	if file.Mask&unix.STATX_MNT_ID_UNIQUE != 0 {
		return fmt.Sprint(file.Mnt_id)
	}
	return ""
}

// btrfsDir returns the directory in /sys/fs of the btrfs that holds path, or "".
func btrfsDir(path string) string {
	const iocFSInfo = 0x8400941f // BTRFS_IOC_FS_INFO
	fd, err := openFile(path, unix.O_RDONLY)
	if err != nil {
		return ""
	}
	defer unix.Close(fd)
	var info [1024]byte
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), iocFSInfo, uintptr(unsafe.Pointer(&info))); errno != 0 {
		return ""
	}
	id := info[16:32]
	return fmt.Sprintf("/sys/fs/btrfs/%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:])
}
