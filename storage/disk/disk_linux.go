package disk

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// OS is the file system of the machine.
func OS() FS { return &osFS{} }

type osFS struct {
	// noNowait says that the file system does not support RWF_NOWAIT.
	noNowait atomic.Bool
	// noCachestat says that the kernel is older than 6.5, or that a container forbids the system call cachestat.
	noCachestat atomic.Bool
}

func (*osFS) MkdirAll(path string) error {
	if os.Mkdir(path, 0o700) == nil { // one call instead of three, for each of the 256 directories of a new chunk store
		return nil
	}
	return os.MkdirAll(path, 0o700)
}

// openDir opens a directory without os.Open, which would try to add it to the poller. Also, `go test` logs and checks
// each name that is passed to os.Open, which is slow for the many directories of the tests' chunk stores.
func openDir(path string) (*os.File, error) {
	fd, err := openFollowing(path, unix.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), path), nil
}

func (*osFS) ReadDir(path string) ([]string, error) {
	d, err := openDir(path)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	return d.Readdirnames(-1)
}

func (o *osFS) Open(path string) (File, error) { return o.open(path, 0) }

func (o *osFS) Create(path string) (File, error) { return o.open(path, unix.O_CREAT|unix.O_EXCL) }

func (o *osFS) open(path string, flags int) (File, error) {
	fd, err := openFile(path, unix.O_RDWR|flags)
	if errors.Is(err, unix.EROFS) && flags == 0 {
		return o.openReadOnly(path) // the file system has become read-only
	}
	if err != nil {
		return nil, err
	}
	f := &osFile{fd: fd, fs: o}
	if flags&unix.O_CREAT != 0 {
		f.avoidCopying()
	}
	return f, nil
}

func openFile(path string, flags int) (int, error) { return openFollowing(path, unix.O_NOFOLLOW|flags) }

func openFollowing(path string, flags int) (int, error) {
	for {
		fd, err := unix.Open(path, unix.O_CLOEXEC|flags, 0o600)
		switch err {
		case nil:
			return fd, nil
		case unix.EINTR:
		default:
			return -1, &fs.PathError{Op: "open", Path: path, Err: err}
		}
	}
}

func (*osFS) Remove(path string) error {
	if err := unix.Unlink(path); err != nil {
		return &fs.PathError{Op: "unlink", Path: path, Err: err}
	}
	return nil
}

func (*osFS) SyncDir(path string) error {
	d, err := openDir(path)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

func (*osFS) SyncAll(path string) error {
	d, err := os.Open(path)
	if err != nil {
		return err
	}
	defer d.Close()
	if err := unix.Syncfs(int(d.Fd())); err != nil {
		return &fs.PathError{Op: "syncfs", Path: path, Err: err}
	}
	return nil
}

func (*osFS) Allocated(path string) (int64, error) {
	var st unix.Stat_t
	if err := unix.Lstat(path, &st); err != nil {
		return 0, &fs.PathError{Op: "lstat", Path: path, Err: err}
	}
	return st.Blocks * 512, nil // on every disk, st_blocks counts units of 512 bytes
}

// lastingInodes are the file systems whose inode numbers are the same after a restart.
var lastingInodes = []int64{unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.F2FS_SUPER_MAGIC, unix.TMPFS_MAGIC}

// Place implements FileIdentifier with the inode's number and birth time. The device number is left out, because it may change
// with a restart of the machine.
func (*osFS) Place(path string) (string, error) {
	var kind unix.Statfs_t
	if err := unix.Statfs(path, &kind); err != nil {
		return "", &fs.PathError{Op: "statfs", Path: path, Err: err}
	}
	if !slices.Contains(lastingInodes, int64(kind.Type)) {
		return "", nil
	}
	var st unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_INO|unix.STATX_BTIME, &st)
	if err != nil {
		return "", &fs.PathError{Op: "statx", Path: path, Err: err}
	}
	if st.Mask&unix.STATX_BTIME == 0 {
		st.Btime = unix.StatxTimestamp{} // the file system does not know
	}
	return fmt.Sprintf("%d-%d.%09d", st.Ino, st.Btime.Sec, st.Btime.Nsec), nil
}

// osFile uses the descriptor directly, which is quicker than os.File. It must not be closed while
// it is in use.
type osFile struct {
	fd     int
	fs     *osFS
	direct direct
	reader directReader
	pages  pageOwner
}

func (f *osFile) ReadAt(p []byte, off int64) (int, error) {
	done := 0
	for done < len(p) {
		n, err := unix.Pread(f.fd, p[done:], off+int64(done))
		switch {
		case err == unix.EINTR:
			continue
		case err != nil:
			return done, err
		case n == 0:
			return done, io.EOF
		}
		done += n
	}
	return done, nil
}

func (f *osFile) TryReadAt(p []byte, off int64) (int, error) {
	if f.fs.noNowait.Load() {
		return 0, ErrWouldBlock
	}
	iov := [1][]byte{p}
	n, err := unix.Preadv2(f.fd, iov[:], off, unix.RWF_NOWAIT)
	switch {
	case err == unix.EOPNOTSUPP || err == unix.ENOSYS || err == unix.EINVAL:
		f.fs.noNowait.Store(true)
		return 0, ErrWouldBlock
	case err != nil || n < len(p):
		// A page that is not in the cache, the end of the file or a bad sector: ReadAt finds out.
		return 0, ErrWouldBlock
	}
	return n, nil
}

// writeUnit bounds one write to the page cache. A large write creates large folios, and each later small write to such
// a folio iterates over all of its blocks. That slows random writes of 4 KiB into files that were written sequentially.
const writeUnit = 32 << 10

// firstWrite returns how many of the n bytes at off go to the kernel in the first call. A process may be killed between
// two calls, so the split is at a page boundary of the file, and no sector is left half written.
func firstWrite(off int64, n int) int {
	const page = 4096
	if n <= writeUnit {
		return n
	}
	return writeUnit - int(off%page)
}

func (f *osFile) WriteAt(p []byte, off int64) (int, error) {
	// Overwriting cached pages creates no folios, so it need not be split. Checking for that is worthwhile only with
	// cachestat, which is a single system call.
	cached := len(p) > 2*writeUnit && f.hasCachestat() && f.Uncached(off, int64(len(p))) == 0
	done := 0
	for done < len(p) {
		next, at := p[done:], off+int64(done)
		if !cached {
			next = next[:firstWrite(at, len(next))]
		}
		n, err := unix.Pwrite(f.fd, next, at)
		switch {
		case err == unix.EINTR:
			continue
		case err != nil:
			return done, err
		case n == 0:
			return done, io.ErrShortWrite
		}
		done += n
	}
	return done, nil
}

func (f *osFile) PunchHole(off, length int64) error {
	for {
		err := unix.Fallocate(f.fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, length)
		if err != unix.EINTR {
			return err
		}
	}
}

// StartSync leaves it to SyncData to notice errors.
func (f *osFile) StartSync(off, length int64) {
	_ = unix.SyncFileRange(f.fd, off, length, unix.SYNC_FILE_RANGE_WRITE)
}

func (f *osFile) WriteOut(off, length int64) error {
	err := unix.SyncFileRange(f.fd, off, length, unix.SYNC_FILE_RANGE_WRITE|unix.SYNC_FILE_RANGE_WAIT_AFTER)
	if err == unix.ENOSYS {
		return nil // SyncData does it all
	}
	return err
}

// SyncData is not repeated after EINTR: the kernel reports a write error only once, so a second
// call might succeed although data is lost.
func (f *osFile) SyncData() error { return unix.Fdatasync(f.fd) }

// SyncDescriptor implements File.
func (f *osFile) SyncDescriptor() (int, bool) { return f.fd, true }

// DropCache implements File.
func (f *osFile) DropCache() error {
	if err := unix.Fadvise(f.fd, 0, 0, unix.FADV_DONTNEED); err != unix.ENOSYS {
		return err
	}
	return nil
}

func (f *osFile) Close() error {
	f.reader.unpin()
	return errors.Join(f.direct.close(), unix.Close(f.fd))
}
