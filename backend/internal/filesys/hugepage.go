package filesys

import (
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend/disk"
)

const hugePageBytes = 2 << 20

// HugePage returns 2 MiB for direct IO, which are never freed. They are one huge page if the kernel has one: then
// it pins one page for a write instead of hundreds, and the disk gets one segment.
func HugePage() []byte {
	b, err := unix.Mmap(-1, 0, 2*hugePageBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return disk.AlignedBuffer(hugePageBytes)[:hugePageBytes]
	}
	b = b[-uintptr(unsafe.Pointer(&b[0]))%hugePageBytes:][:hugePageBytes:hugePageBytes]
	_ = unix.Madvise(b, unix.MADV_HUGEPAGE) // small pages work too
	return b
}
