package image

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
)

// NewImage is an image file that is being written. It is in a temporary directory next to its destination, and Done
// moves it there. It has its final base name from the start, since some formats store the name in the file. It reads as
// zeros before it is written. Only its owner can read it.
type NewImage struct {
	Sink
	path string // where Done moves it
	dir  string
	file *os.File
	qemu *qemu // nil for a raw one
	// alive is dir, locked for as long as this process lives.
	alive *os.File
}

// removeKilled removes the temporary directories that killed exports to the same destination have left. begun is the
// prefix of their paths.
func removeKilled(begun string) {
	left, _ := filepath.Glob(globEscape.Replace(begun) + "*") // a pattern that is wrong finds nothing
	for _, dir := range left {
		if info, err := os.Stat(dir); err != nil || time.Since(info.ModTime()) < time.Minute {
			continue // too young: it may not be locked yet
		}
		if dead, err := lockDir(dir); err == nil {
			_ = os.RemoveAll(dir) // the next one tries again
			_ = dead.Close()
		}
	}
}

var globEscape = strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`)

// lockDir locks a directory. It fails while another process has it.
func lockDir(dir string) (*os.File, error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// CreateFile begins an image of that size and format. It returns backend.ErrExists if path exists, unless replace is
// set.
func CreateFile(ctx context.Context, path, format string, size int64, replace bool) (*NewImage, error) {
	if err := knownFormat(format); err != nil {
		return nil, err
	}
	_, err := os.Lstat(path)
	if err == nil && !replace {
		return nil, fmt.Errorf("%w: file %s: remove it, or choose another name", backend.ErrExists, path)
	}
	if target, err := filepath.EvalSymlinks(path); err == nil { // replace the link's target, not the link
		path = target
	}
	begun := filepath.Join(filepath.Dir(path), "."+filepath.Base(path)+".partial-")
	removeKilled(begun)
	dir, err := os.MkdirTemp(filepath.Dir(path), filepath.Base(begun))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: %w", backend.ErrNotFound, err)
	}
	if err != nil {
		return nil, err
	}
	n := &NewImage{path: path, dir: dir}
	if n.alive, err = lockDir(dir); err == nil {
		err = n.create(ctx, format, size)
	}
	if err != nil {
		return nil, errors.Join(err, n.Abandon())
	}
	return n, nil
}

func (n *NewImage) create(ctx context.Context, format string, size int64) (err error) {
	name := filepath.Join(n.dir, filepath.Base(n.path))
	if n.file, err = os.OpenFile(name, os.O_CREATE|os.O_RDWR, 0o600); err != nil {
		return err
	}
	if format == Raw {
		if err := n.file.Truncate(size); err != nil {
			return err
		}
		n.Sink, err = NewFile(n.file)
		return err
	}
	if err := create(ctx, name, format, size); err != nil { // qemu-img fills the file that is there, which keeps its mode
		return err
	}
	if n.qemu, err = openQEMU(ctx, n.file, format, true); err != nil {
		return err
	}
	if n.qemu.Size() < size {
		return fmt.Errorf("%w: a %s image cannot have %d bytes", backend.ErrInvalid, format, size)
	}
	n.Sink = n.qemu
	return nil
}

// WriteAt implements Sink. It adds the file's name to the errors of qemu-nbd, which has only a descriptor.
func (n *NewImage) WriteAt(ctx context.Context, p []byte, off int64) error {
	err := n.Sink.WriteAt(ctx, p, off)
	if err != nil && n.qemu != nil {
		return fmt.Errorf("%s: %w", n.path, err)
	}
	return err
}

// startWriteback does not wait for the disk. A flush would, and QEMU allocates no clusters meanwhile.
func (n *NewImage) startWriteback(context.Context) error {
	_ = unix.SyncFileRange(int(n.file.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WRITE) // Done reports what cannot be written.
	return nil
}

// Done makes the image durable and moves it to its destination. Call Abandon afterwards in any case, to remove the
// temporary directory.
func (n *NewImage) Done(ctx context.Context, replace bool) error {
	if n.qemu != nil {
		if err := n.qemu.Close(ctx); err != nil {
			return err
		}
		n.qemu = nil
	}
	if err := n.file.Sync(); err != nil {
		return err
	}
	flags := uint(unix.RENAME_NOREPLACE)
	if replace {
		flags = 0
	}
	err := unix.Renameat2(unix.AT_FDCWD, n.file.Name(), unix.AT_FDCWD, n.path, flags)
	if errors.Is(err, unix.EINVAL) { // the file system has no RENAME_NOREPLACE
		err = os.Rename(n.file.Name(), n.path)
	}
	if errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("%w: file %s: remove it, or choose another name", backend.ErrExists, n.path)
	}
	if err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(n.path))
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// Abandon removes the directory, with the image unless Done has moved it.
func (n *NewImage) Abandon() error {
	if n.qemu != nil {
		n.qemu.abandon()
	}
	if n.file != nil {
		_ = n.file.Close() // synced, or not wanted
	}
	if n.alive != nil {
		defer n.alive.Close()
	}
	return os.RemoveAll(n.dir)
}
