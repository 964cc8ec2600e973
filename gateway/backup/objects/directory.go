package objects

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/opencurve/curve-nbd/backend"
)

// progressBytes are read or written at a time, so that a slow file system shows progress.
const progressBytes = 1 << 20

// directory has a file for each object, which only the gateway's user can read.
type directory string

func (d directory) path(name string) string { return filepath.Join(string(d), name) }

func (d directory) Put(ctx context.Context, name string, data []byte) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return fileError(writeFile(d.path(name), data, WatchedCallOf(ctx)))
}

func writeFile(path string, data []byte, call *WatchedCall) error {
	dir := filepath.Dir(path)
	if err := makeDir(dir); err != nil {
		return err
	}
	f, err := os.CreateTemp(dir, filepath.Base(path)+TemporaryMark)
	if err != nil {
		return err
	}
	for piece := range slices.Chunk(data, progressBytes) {
		if _, err = f.Write(piece); err != nil {
			break
		}
		call.Sent()
	}
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		_ = os.Remove(f.Name()) // err is the error to report
		return err
	}
	return syncDir(dir)
}

// makeDir is a durable os.MkdirAll.
func makeDir(dir string) error {
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := makeDir(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return syncDir(filepath.Dir(dir))
}

func syncDir(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

func (d directory) Get(ctx context.Context, name string, off, length int64) ([]byte, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	f, err := os.Open(d.path(name))
	if err != nil {
		return nil, fileError(err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, fileError(err)
	}
	data := make([]byte, max(0, min(length, info.Size()-off)))
	for piece := range slices.Chunk(data, progressBytes) {
		if _, err := f.ReadAt(piece, off); err != nil {
			return data, fileError(err)
		}
		off += int64(len(piece))
		WatchedCallOf(ctx).Answered()
	}
	return data, nil
}

func (d directory) List(ctx context.Context, dir string) (map[string]int64, error) {
	sizes := map[string]int64{}
	if err := d.checkLink(dir); err != nil {
		return nil, err
	}
	err := fs.WalkDir(os.DirFS(d.path(dir)), ".", func(name string, entry fs.DirEntry, err error) error {
		WatchedCallOf(ctx).Answered()
		var info fs.FileInfo
		if err == nil {
			info, err = entry.Info()
		}
		switch {
		case errors.Is(err, fs.ErrNotExist): // not made yet, or deleted meanwhile
		case err != nil:
			return fmt.Errorf("list %s: %w", d.path(dir), err)
		case len(sizes) >= MaxListing:
			return errTooMany
		case !info.IsDir():
			sizes[name] = info.Size()
		}
		return ctx.Err()
	})
	return sizes, fileError(err)
}

// checkLink refuses a dangling symbolic link. If that passed for an empty directory, prune would delete data that its
// backups need.
func (d directory) checkLink(dir string) error {
	if _, err := os.Readlink(d.path(dir)); err == nil {
		if _, err := os.Stat(d.path(dir)); err != nil {
			return fmt.Errorf("%s is a link to something that is %w: %v", d.path(dir), backend.ErrUnreachable, err)
		}
	}
	return nil
}

// eachName calls fn for the entries of dir while it returns more. It reads nothing but the directory.
func (d directory) eachName(ctx context.Context, dir string, fn func(name string) (more bool)) error {
	f, err := os.Open(d.path(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return d.checkLink(dir)
	} else if err != nil {
		return fileError(err)
	}
	defer f.Close()
	for ctx.Err() == nil {
		names, err := f.Readdirnames(256)
		WatchedCallOf(ctx).Answered()
		if err == io.EOF || slices.ContainsFunc(names, func(name string) bool { return !fn(name) }) {
			return nil
		} else if err != nil {
			return fileError(err)
		}
	}
	return ctx.Err()
}

func (d directory) namesWith(ctx context.Context, dir, prefix string) (names []string, err error) {
	err = d.eachName(ctx, dir, func(name string) bool {
		if strings.HasPrefix(name, prefix) {
			names = append(names, name)
		}
		return len(names) <= MaxListing
	})
	if len(names) > MaxListing {
		return nil, errTooMany
	}
	return names, err
}

func (d directory) subdirs(ctx context.Context, dir string) (found []string, err error) {
	names, err := d.namesWith(ctx, dir, "")
	for _, name := range names {
		err := d.eachName(ctx, filepath.Join(dir, name), func(string) bool {
			found = append(found, name)
			return false
		})
		if err != nil && !errors.Is(err, syscall.ENOTDIR) {
			return nil, err
		}
	}
	return found, err
}

// Delete is durable: a manifest must not come back after its data was deleted.
func (d directory) Delete(ctx context.Context, name string) error {
	err := ctx.Err()
	if err == nil {
		err = os.Remove(d.path(name))
	}
	if err == nil {
		err = syncDir(filepath.Dir(d.path(name)))
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return fileError(err)
}

func (directory) Close() {}

func fileError(err error) error {
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("%w: %w", backend.ErrNotFound, err)
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return fmt.Errorf("the disk of the backups is full: make room with `backup rm` and `backup prune`: %w", err)
	case errors.Is(err, fs.ErrPermission), errors.Is(err, syscall.EROFS):
		return fmt.Errorf("%w: the gateway's process needs access to the directory: %w", backend.ErrDenied, err)
	}
	return err
}
