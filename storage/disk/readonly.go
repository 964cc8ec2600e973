package disk

import (
	"io/fs"

	"golang.org/x/sys/unix"
)

// ReadOnlyOS is OS without changes: it opens files for reading only, and every change fails with
// EROFS.
func ReadOnlyOS() FS { return &readOnlyFS{} }

type readOnlyFS struct{ osFS }

func (o *readOnlyFS) Open(path string) (File, error) { return o.openReadOnly(path) }

func (*readOnlyFS) Create(path string) (File, error) { return nil, readOnly("create", path) }
func (*readOnlyFS) MkdirAll(path string) error       { return readOnly("mkdir", path) }
func (*readOnlyFS) Remove(path string) error         { return readOnly("unlink", path) }
func (*readOnlyFS) SyncDir(path string) error        { return readOnly("sync", path) }
func (*readOnlyFS) SyncAll(path string) error        { return readOnly("syncfs", path) }

func readOnly(op, path string) error { return &fs.PathError{Op: op, Path: path, Err: unix.EROFS} }

// readOnlyFile is a file that can only be read.
type readOnlyFile struct{ *osFile }

func (readOnlyFile) WriteAt([]byte, int64) (int, error)     { return 0, unix.EROFS }
func (readOnlyFile) WriteDirect([]byte, int64) (int, error) { return 0, unix.EROFS }
func (readOnlyFile) WriteThrough([]byte, int64) error       { return unix.EROFS }
func (readOnlyFile) WriteThroughAsync([]byte, int64) error  { return unix.EROFS }
func (readOnlyFile) WriteUncached([]byte, int64) error      { return unix.EROFS }
func (readOnlyFile) SyncDescriptor() (int, bool)            { return 0, false }
func (readOnlyFile) PunchHole(int64, int64) error           { return unix.EROFS }
func (readOnlyFile) StartSync(int64, int64)                 {}
func (readOnlyFile) WriteOut(int64, int64) error            { return unix.EROFS }
func (readOnlyFile) SyncData() error                        { return unix.EROFS }

func (o *osFS) openReadOnly(path string) (File, error) {
	fd, err := openFile(path, unix.O_RDONLY)
	if err != nil {
		return nil, err
	}
	return readOnlyFile{&osFile{fd: fd, fs: o}}, nil
}

// TurnedReadOnly says whether the file system that holds the file at path is read-only. It writes
// nothing. It does not use statfs, which since Linux 6.15 does not show that an ext4 has become
// read-only after an error.
func TurnedReadOnly(path string) bool {
	fd, err := unix.Open(path, unix.O_WRONLY|unix.O_CLOEXEC|unix.O_NOFOLLOW, 0)
	if err == nil {
		_ = unix.Close(fd) // nothing was written
	}
	return err == unix.EROFS
}
