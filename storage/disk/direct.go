package disk

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/storage/disk/aio"
)

// directAlign is the alignment that a write past the page cache needs, for its offset, its length
// and the address of its buffer. Disks with larger sectors refuse some such writes, which then go
// through the cache.
const directAlign = 512

// AlignedBuffer returns an empty buffer of capacity n that is aligned for WriteDirect.
func AlignedBuffer(n int) []byte {
	const page = 4096
	b := make([]byte, n+page)
	skip := int(-uintptr(unsafe.Pointer(unsafe.SliceData(b))) % page)
	return b[skip:skip:(skip + n)]
}

// direct is a second descriptor of a file, for writes past the page cache. The first write opens
// it.
type direct struct {
	once sync.Once
	fd   int
}

// open returns the descriptor, or -1 if the file system does not support it.
func (d *direct) open(fd int) int {
	d.once.Do(func() {
		var err error
		d.fd, err = reopenDirect(fd, unix.O_WRONLY)
		if err != nil {
			d.fd = -1
		}
	})
	return d.fd
}

func (d *direct) close() error {
	d.once.Do(func() { d.fd = -1 })
	if d.fd < 0 {
		return nil
	}
	return unix.Close(d.fd)
}

// WriteDirect implements File. It saves the copy to the page cache, and the next sync's search for dirty pages, which
// together are a considerable share of a chunkserver's CPU time.
func (f *osFile) WriteDirect(p []byte, off int64) (int, error) {
	if !aligned(p, off) || f.direct.open(f.fd) < 0 {
		return f.WriteAt(p, off)
	}
	done := 0
	for done < len(p) {
		n, err := unix.Pwrite(f.direct.fd, p[done:], off+int64(done))
		switch {
		case err == unix.EINTR:
			continue
		case err == unix.EINVAL: // the disk's sectors are larger than directAlign
			n, err = f.WriteAt(p[done:], off+int64(done))
			return done + n, err
		case err != nil:
			return done, err
		case n == 0:
			return done, io.ErrShortWrite
		}
		done += n
	}
	return done, nil
}

// WriteThrough implements File. It uses the direct descriptor, which has its own writeback error state, so SyncData
// still reports the errors of other writes.
func (f *osFile) WriteThrough(p []byte, off int64) error {
	if !aligned(p, off) || f.direct.open(f.fd) < 0 {
		return errors.ErrUnsupported
	}
	for len(p) > 0 {
		iov := [1][]byte{p}
		n, err := unix.Pwritev2(f.direct.fd, iov[:], off, unix.RWF_DSYNC)
		switch {
		case err == unix.EINTR: // the same bytes are written and synced again
			continue
		case err == unix.EINVAL: // the disk's sectors are larger than directAlign
			return errors.ErrUnsupported
		case err != nil:
			return err
		case n == 0:
			return io.ErrShortWrite
		}
		p, off = p[n:], off+int64(n)
	}
	return nil
}

// WriteThroughAsync implements File.
func (f *osFile) WriteThroughAsync(p []byte, off int64) error {
	if !aligned(p, off) || f.direct.open(f.fd) < 0 {
		return errNoDirectIO
	}
	return aio.WriteDurable(f.direct.fd, p, off)
}

// OpenDirect returns a new descriptor with O_DIRECT, for Reads, which closes it after one request. Opening it costs
// little compared with a large read, and an open chunk then needs no second descriptor.
func (f *osFile) OpenDirect() (int, error) { return reopenDirect(f.fd, unix.O_RDONLY) }

// WriteUncached implements File.
func (f *osFile) WriteUncached(p []byte, off int64) error {
	once := &osFile{fd: f.fd, fs: f.fs}
	_, err := once.WriteDirect(p, off)
	return cmp.Or(err, once.direct.close())
}

var errNoDirectIO = fmt.Errorf("%w: direct IO", errors.ErrUnsupported)

// reopenDirect returns another descriptor of an open file, with O_DIRECT.
func reopenDirect(fd, mode int) (int, error) {
	return unix.Open(fmt.Sprintf("/proc/self/fd/%d", fd), mode|unix.O_CLOEXEC|unix.O_DIRECT, 0)
}

func aligned(p []byte, off int64) bool {
	return len(p)%directAlign == 0 && off%directAlign == 0 && uintptr(unsafe.Pointer(unsafe.SliceData(p)))%directAlign == 0
}

// DirectSector implements File. It finds the alignment by trying a direct read, which works on every kernel. btrfs
// accepts any alignment, but uses the page cache for IO that is smaller than its own block.
func (f *osFile) DirectSector() int64 {
	const large = 4096
	if f.kind() == unix.BTRFS_SUPER_MAGIC {
		return large
	}
	fd, err := reopenDirect(f.fd, unix.O_RDONLY)
	if err != nil {
		return directAlign
	}
	defer unix.Close(fd)
	if _, err := unix.Pread(fd, AlignedBuffer(directAlign)[:directAlign], directAlign); err == unix.EINVAL {
		return large
	}
	return directAlign
}
