package image

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
)

// OpenFile is os.OpenFile that returns when ctx ends: opening a named pipe waits until the
// other end is opened. A file that opens after that is closed.
func OpenFile(ctx context.Context, path string, flag int) (*os.File, error) {
	type opened struct {
		file *os.File
		err  error
	}
	done := make(chan opened)
	go func() {
		f, err := os.OpenFile(path, flag, 0)
		select {
		case done <- opened{f, err}:
		case <-ctx.Done():
			_ = f.Close() // f may be nil, which is only an error
		}
	}()
	select {
	case o := <-done:
		return o.file, o.err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// notWritten refuses an image that a virtual machine writes to: the copy would mix old and
// new data. QEMU marks an image in use by locks on single bytes (its block/file-posix.c).
func notWritten(f *os.File) error {
	const writes = 101
	lock := unix.Flock_t{Type: unix.F_WRLCK, Start: writes, Len: 1}
	if err := unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &lock); err != nil || lock.Type == unix.F_UNLCK {
		return nil // the file system has no locks
	}
	return fmt.Errorf("%w: another process, such as a virtual machine, has %s open for writing", backend.ErrBusy, f.Name())
}

// whole checks that the file was not cut short meanwhile.
func (f *File) whole() error {
	info, err := f.file.Stat()
	if err == nil && info.Mode().IsRegular() && info.Size() < f.size {
		err = errors.New(f.file.Name() + " became shorter while it was read: somebody changes it")
	}
	return err
}
