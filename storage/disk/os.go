package disk

import (
	"errors"
	"io"
	"io/fs"
	"os"
)

// WriteSynced creates a file that only its owner may read, or truncates an existing one. It calls fill to write the
// content, and then fsync.
func WriteSynced(path string, fill func(io.Writer) error) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	if err = fill(f); err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// RemoveIfThere removes a file. A missing file is no error.
func RemoveIfThere(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
