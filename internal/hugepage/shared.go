package hugepage

import (
	"bytes"
	"fmt"
	"math/bits"
	"os"
	"runtime"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// SharedBytes is the size of a Shared.
	SharedBytes = 64 << 20
	// minShared is the size of the smallest buffer of a Shared. It is a whole number of pages on every machine.
	minShared = 64 << 10

	readWrite = unix.PROT_READ | unix.PROT_WRITE
)

// Shared lends buffers in a memory file, which another process can map and fill.
//
// That process may pause in the middle of a fill, and go on when the buffer has long had other uses. So Revoke puts
// private pages in place of the range, at the same address. The range is shared again once the fill is known to be over.
type Shared struct {
	file   *os.File
	memory mapping

	mu sync.Mutex // guards all below
	// carved is how many bytes have been cut into buffers. free has a stack of offsets for each size.
	carved int
	free   map[int][]int
	// pages has the state of each small page.
	pages []byte
}

// The states of a page.
const (
	// pageShared: both processes see the same page.
	pageShared byte = iota
	// pageRevoked: the page is private here, and the other process may still write to the file's.
	pageRevoked
	// pagePrivate: the page is private here, and may be shared again.
	pagePrivate
)

// NewShared takes no memory until buffers are used. The memory is unmapped when the Shared is unreachable, so whoever
// has a buffer must also keep the Shared.
func NewShared() (*Shared, error) {
	fd, err := unix.MemfdCreate("buffers", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	s := &Shared{file: os.NewFile(uintptr(fd), "buffers"), free: map[int][]int{}, pages: make([]byte, SharedBytes/os.Getpagesize())}
	if err = s.file.Truncate(SharedBytes); err == nil {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, unix.F_SEAL_SHRINK|unix.F_SEAL_GROW|unix.F_SEAL_SEAL)
	}
	if err == nil {
		s.memory, err = mapFile(s.file)
	}
	if err != nil {
		s.file.Close()
		return nil, err
	}
	runtime.AddCleanup(s, mapping.unmap, s.memory)
	return s, nil
}

// File returns the file for MapShared.
func (s *Shared) File() *os.File { return s.file }

// Get returns n bytes of any content. It returns nil unless n is a power of two from 64 KiB to 2 MiB, and there is room.
func (s *Shared) Get(n int) []byte {
	if n < minShared || n > pageBytes || bits.OnesCount(uint(n)) != 1 {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.free[n]) == 0 && s.carved < SharedBytes {
		s.carve(n)
	}
	last := len(s.free[n]) - 1
	if last < 0 {
		return nil
	}
	off := s.free[n][last]
	s.free[n] = s.free[n][:last]
	return s.memory.bytes[off : off+n : off+n]
}

// carve cuts the next huge page into buffers of n bytes.
func (s *Shared) carve(n int) {
	page := s.memory.bytes[s.carved:][:pageBytes]
	page[0] = 0                                // The kernel collapses only a range that has a page.
	_ = unix.Madvise(page, unix.MADV_COLLAPSE) // Small pages work too.
	for off := pageBytes - n; off >= 0; off -= n {
		s.free[n] = append(s.free[n], s.carved+off)
	}
	s.carved += pageBytes
}

// Free takes back a buffer of Get, and gives its pages to the kernel.
func (s *Shared) Free(b []byte) {
	off, _ := s.offsetOf(b)
	// If these fail, the pages only stay in use.
	_ = unix.Fallocate(int(s.file.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, int64(off), int64(len(b)))
	_ = unix.Madvise(b, unix.MADV_DONTNEED)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.free[len(b)] = append(s.free[len(b)], off)
}

// offsetOf returns where b begins in the file, if it consists of whole pages of it.
func (s *Shared) offsetOf(b []byte) (off int, ok bool) {
	at := uintptr(unsafe.Pointer(unsafe.SliceData(b))) - uintptr(unsafe.Pointer(&s.memory.bytes[0]))
	return int(at), at < SharedBytes && len(b) > 0 && (int(at)|len(b))%os.Getpagesize() == 0
}

func (s *Shared) statesOf(b []byte) []byte {
	off, _ := s.offsetOf(b)
	return s.pages[off/os.Getpagesize():][:len(b)/os.Getpagesize()]
}

// Share prepares b to be filled by the other process, and returns its offset in the file. The content of b is lost. It
// returns false unless b consists of whole pages of a buffer, none of which is revoked.
func (s *Shared) Share(b []byte) (off int, ok bool) {
	if off, ok = s.offsetOf(b); !ok {
		return 0, false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	states := s.statesOf(b)
	if bytes.IndexByte(states, pageRevoked) >= 0 {
		return 0, false
	}
	if bytes.IndexByte(states, pagePrivate) >= 0 {
		remap(b, int(s.file.Fd()), off, unix.MAP_SHARED)
		fill(states, pageShared)
	}
	return off, true
}

// Revoke hides from this process what the other one writes to a range of Share. The content of b is lost.
func (s *Shared) Revoke(b []byte) {
	remap(b, -1, 0, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	s.setStates(b, pageRevoked)
}

// Release says that the other process will not write to a range of Revoke any more. It leaves the content alone.
func (s *Shared) Release(b []byte) { s.setStates(b, pagePrivate) }

func (s *Shared) setStates(b []byte, to byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fill(s.statesOf(b), to)
}

func fill(states []byte, with byte) {
	for i := range states {
		states[i] = with
	}
}

// remap replaces the pages of b. A failure is as fatal as one of Go's own allocator: the range may be gone.
func remap(b []byte, fd, off, flags int) {
	if _, err := unix.MmapPtr(fd, int64(off), unsafe.Pointer(&b[0]), uintptr(len(b)), readWrite, flags|unix.MAP_FIXED); err != nil {
		panic(fmt.Sprintf("hugepage: cannot map %d bytes anew: %v", len(b), err))
	}
}

// MapShared maps the File of another process's Shared. It refuses a file that could shrink, or that is not in ordinary
// memory, because an access to it could then crash or block this process.
func MapShared(file *os.File) (memory []byte, unmap func(), _ error) {
	var fs unix.Statfs_t
	seals, err := unix.FcntlInt(file.Fd(), unix.F_GET_SEALS, 0)
	if err != nil || seals&unix.F_SEAL_SHRINK == 0 || unix.Fstatfs(int(file.Fd()), &fs) != nil || fs.Type != unix.TMPFS_MAGIC {
		return nil, nil, fmt.Errorf("the file is no memory that is sealed against shrinking")
	}
	if info, err := file.Stat(); err != nil || info.Size() != SharedBytes {
		return nil, nil, fmt.Errorf("the memory does not have %d bytes", SharedBytes)
	}
	m, err := mapFile(file)
	return m.bytes, m.unmap, err
}

// mapping has the bytes of a file, which begin at a huge page within reserved.
type mapping struct{ reserved, bytes []byte }

func mapFile(file *os.File) (mapping, error) {
	reserved, err := unix.Mmap(-1, 0, SharedBytes+pageBytes, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return mapping{}, os.NewSyscallError("mmap", err)
	}
	m := mapping{reserved, aligned(reserved, SharedBytes)}
	if _, err := unix.MmapPtr(int(file.Fd()), 0, unsafe.Pointer(&m.bytes[0]), SharedBytes, readWrite, unix.MAP_SHARED|unix.MAP_FIXED); err != nil {
		m.unmap()
		return mapping{}, os.NewSyscallError("mmap", err)
	}
	return m, nil
}

func (m mapping) unmap() { _ = unix.Munmap(m.reserved) } // It fails only for a range that is not mapped.
