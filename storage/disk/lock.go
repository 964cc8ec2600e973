package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"unicode"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
)

// lockTextSize is the size of the lock file, in bytes. It never changes, so that the file can be rewritten on a full
// disk. If even that needs space, the lock works without its text.
const lockTextSize = 128

// TakeLock locks the file at path, which it creates if it is missing, and writes the process id and
// owner into it. If another process has the lock, it returns backend.ErrBusy and names that
// process. The kernel releases the lock when the process ends; the file stays.
func TakeLock(path, owner string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, Error("open the lock "+path, err)
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		defer f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, fmt.Errorf("%w: in use by %s", backend.ErrBusy, lockHolder(f))
		}
		return nil, Error("lock "+path, err)
	}
	if err := writeLockText(f, fmt.Sprintf("pid %d (%s)", os.Getpid(), owner)); err != nil && !isFull(err) {
		f.Close()
		return nil, Error("write the lock "+path, err)
	}
	return f, nil
}

// ShareLock locks the file at path for reading, without changing it. Several processes may do so, but TakeLock fails
// meanwhile. It returns nil if there is no such file, and backend.ErrBusy if a process holds the exclusive lock.
func ShareLock(path string) (*os.File, error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, Error("open the lock "+path, err)
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB); err != nil {
		defer f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, fmt.Errorf("%w: in use by %s", backend.ErrBusy, lockHolder(f))
		}
		return nil, Error("lock "+path, err)
	}
	return f, nil
}

// ReleaseLock clears the lock file, unless its file system is read-only or full, and releases the lock.
func ReleaseLock(f *os.File) error {
	err := writeLockText(f, "")
	if errors.Is(err, unix.EROFS) || isFull(err) {
		err = nil
	}
	return errors.Join(err, f.Close())
}

func isFull(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }

func writeLockText(f *os.File, text string) error {
	// The last three bytes are two stamps and a newline, and are kept: see Stamp. A new file gets both stamps.
	const room = lockTextSize - 3
	end := []byte("\t\t\n")
	_, _ = f.ReadAt(end, room)
	text = text[:min(len(text), room)]
	_, err := f.WriteAt(append([]byte(text+strings.Repeat(" ", room-len(text))), end...), 0)
	return err
}

// lockHolder returns the text in a lock file, without unprintable characters.
func lockHolder(f *os.File) string {
	b := make([]byte, lockTextSize)
	n, _ := f.ReadAt(b, 0)
	text := strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return -1
		}
		return r
	}, strings.TrimSpace(string(b[:n])))
	if text == "" {
		return "another process"
	}
	return text
}
