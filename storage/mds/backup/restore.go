package backup

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// unfinished is added to the name of a metadata file that is not complete.
const unfinished = ".new"

// Restore creates the metadata file path, in a new or empty directory, from which an MDS can start as the first of a
// new group. It returns backend.ErrExists if the directory is not empty. If it fails, it changes nothing.
func Restore(b *Backup, path string, now time.Time) error {
	return RestoreCopy(b.At, path, now, func(w io.Writer) error {
		_, err := io.Copy(w, b.metadata)
		return err
	})
}

// RestoreCopy is Restore for a plain copy of the metadata file, which was made at the time at. fill writes the copy.
func RestoreCopy(at time.Time, path string, now time.Time, fill func(io.Writer) error) (err error) {
	dir := filepath.Dir(path)
	made, err := claim(dir, path)
	if err != nil {
		return err
	}
	defer func() {
		if err == nil {
			return
		}
		err = errors.Join(err, disk.RemoveIfThere(path+unfinished))
		if made {
			err = errors.Join(err, os.Remove(dir))
		}
	}()
	if err := disk.WriteSynced(path+unfinished, fill); err != nil {
		return fmt.Errorf("restore the metadata: %w", err)
	}
	s, err := store.OpenState(path + unfinished)
	if err != nil {
		return err
	}
	if err = s.Renew(at.UnixNano(), now.UnixNano()); err == nil {
		err = s.MoveTo(path)
	}
	return errors.Join(err, s.Close())
}

// claim makes the directory, or checks that it holds nothing but what an interrupted Restore may
// have left.
func claim(dir, path string) (made bool, err error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return false, err
		}
		return true, disk.OS().SyncDir(filepath.Dir(filepath.Clean(dir)))
	}
	if err != nil {
		return false, err
	}
	for _, e := range entries {
		switch e.Name() {
		case "lost+found", filepath.Base(path + unfinished):
		case filepath.Base(path):
			return false, fmt.Errorf("%w: there are metadata in %s already: give a new or empty directory", backend.ErrExists, dir)
		default:
			return false, fmt.Errorf("%w: %s holds %s: give a new or empty directory", backend.ErrExists, dir, e.Name())
		}
	}
	return false, nil
}
