// Package guest reads and writes what a vhost-user client shares with the gateway: the guest's memory with its rings,
// the dirty log of a migration, the in-flight area, and the descriptors for interrupts.
//
// The client can change all of it at any moment, so each value is read once and then checked. It can also truncate a
// file, which turns an access into SIGBUS. So all code that touches shared memory must run inside Guard.
package guest

import (
	"errors"
	"fmt"
	"runtime/debug"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/volume"
)

// errFault is the error of an access to shared memory that is no longer there.
var errFault = errors.New("a file of the guest's memory was truncated, or its file system is full: give the guest a memfd or enough huge pages, and start it again")

// errQuota refuses a mapping or a descriptor that would endanger the gateway's own address space or files.
var errQuota = errors.New("the clients share more memory or queues than the gateway allows: give the guest fewer queues or memory modules, or use a further gateway")

// Guard calls do, and returns errFault if do touches memory that is gone.
func Guard(do func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		switch cause := recover().(type) {
		case nil:
		case interface{ Addr() uintptr }:
			err = errFault
		default:
			panic(cause)
		}
	}()
	return do()
}

// localFileSystems serve a page fault without another process or machine. Go's scheduler does not see a thread that
// waits in a fault, so a fault that never ended would stop the whole gateway at its next garbage collection.
var localFileSystems = []uint32{
	unix.TMPFS_MAGIC, unix.HUGETLBFS_MAGIC, unix.RAMFS_MAGIC, unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.OVERLAYFS_SUPER_MAGIC,
}

// maxMapping keeps sums of offsets and sizes from overflowing.
const maxMapping = 1 << 46

// mapping is a range of a client's file. The zero value is an empty one.
type mapping struct {
	data []byte
	// pages is data with the rest of its first and last page.
	pages []byte
	file  fileID
	quota *volume.Limits
}

// mapFile maps a range of a file, and leaves the descriptor open. The mapping counts as one request in the quota.
func mapFile(fd int, offset, size uint64, quota *volume.Limits) (mapping, error) {
	var file unix.Stat_t
	var on unix.Statfs_t
	if err := errors.Join(unix.Fstat(fd, &file), unix.Fstatfs(fd, &on)); err != nil {
		return mapping{}, err
	}
	switch {
	case file.Mode&unix.S_IFMT != unix.S_IFREG || !slices.Contains(localFileSystems, uint32(on.Type)):
		return mapping{}, errors.New("the guest's memory is not in a file of a local file system: give it a memfd or huge pages")
	case size == 0 || size > maxMapping || offset > maxMapping || offset+size > uint64(file.Size):
		return mapping{}, fmt.Errorf("%d bytes at %d are no range of a file of %d bytes", size, offset, file.Size)
	}
	page := uint64(unix.Getpagesize())
	if uint32(on.Type) == unix.HUGETLBFS_MAGIC {
		page = uint64(on.Bsize)
	}
	start := offset / page * page
	length := (offset + size - start + page - 1) / page * page
	if !take(quota, int64(length)) {
		return mapping{}, errQuota
	}
	pages, err := unix.Mmap(fd, int64(start), int(length), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_NORESERVE)
	if err != nil {
		quota.Release(int64(length))
		return mapping{}, fmt.Errorf("map %d bytes of shared memory: %w", size, err)
	}
	_ = unix.Madvise(pages, unix.MADV_DONTDUMP) // a core file of the gateway must not have the guests' memory
	return mapping{data: pages[offset-start:][:size:size], pages: pages, file: fileID{uint64(file.Dev), file.Ino}, quota: quota}, nil
}

// take is TryAcquire, but also refuses a size above the limit, which Limits would grant to a lone request.
func take(quota *volume.Limits, size int64) bool {
	_, free := quota.Free()
	return size <= free && quota.TryAcquire(size)
}

func (m *mapping) unmap() {
	if m.pages != nil {
		_ = unix.Munmap(m.pages) // it fails only for a range that is not mapped
		m.quota.Release(int64(len(m.pages)))
	}
	*m = mapping{}
}
