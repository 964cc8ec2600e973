// Package hugepage lends large buffers that lie in huge pages, if the kernel has any.
//
// A direct read of 1 MiB into ordinary memory pins 256 pages, and reaches the disk as 256 segments, which fill the whole queue
// of some disks. In a huge page it is one segment. Go's heap gets huge pages only where the kernel gives them to everybody.
package hugepage

import (
	"slices"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// bufferBytes is 1 MiB, and room for a header in front of it. No two buffers share a page, even one of 64 KiB.
	bufferBytes = 1<<20 + 64<<10
	// maxBytes is the memory of all buffers. The process takes it at their first use, and keeps it.
	maxBytes  = 32 << 20
	pageBytes = 2 << 20
)

// Map returns n bytes that begin at a huge page, and are never freed. It returns nil if the kernel refuses.
func Map(n int) []byte {
	b, err := unix.Mmap(-1, 0, n+pageBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return nil
	}
	b = aligned(b, n)
	_ = unix.Madvise(b, unix.MADV_HUGEPAGE) // Small pages work too.
	return b
}

// aligned returns n bytes of b, from its first huge page on.
func aligned(b []byte, n int) []byte { return b[-uintptr(unsafe.Pointer(&b[0]))%pageBytes:][:n:n] }

var buffers struct {
	mu sync.Mutex
	// free is a stack, so that few buffers are ever touched, and these stay in the processor's cache.
	free []*[]byte
}

var carve = sync.OnceFunc(func() {
	for rest := Map(maxBytes); len(rest) >= bufferBytes; rest = rest[:len(rest)-bufferBytes] {
		Put(new(slices.Clip(rest[len(rest)-bufferBytes:])))
	}
})

// Get returns n bytes of any content that begin at a page boundary. It returns nil if n is above bufferBytes, or if all
// buffers are lent.
func Get(n int) *[]byte {
	carve()
	buffers.mu.Lock()
	defer buffers.mu.Unlock()
	last := len(buffers.free) - 1
	if n > bufferBytes || last < 0 {
		return nil
	}
	b := buffers.free[last]
	*b, buffers.free = (*b)[:n], buffers.free[:last]
	return b
}

// Put takes back a buffer of Get.
func Put(b *[]byte) {
	buffers.mu.Lock()
	defer buffers.mu.Unlock()
	buffers.free = append(buffers.free, b)
}

// Free is Put for a caller that is short of memory: the kernel gets the buffer's pages back.
func Free(b *[]byte) {
	_ = unix.Madvise((*b)[:cap(*b)], unix.MADV_DONTNEED) // If it fails, the pages only stay in use.
	Put(b)
}
