package embedded

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// access says how the parts of a data directory are opened.
type access struct {
	readOnly bool
	// forced says that the directory is opened read-only because of its file system, not because of Options.ReadOnly.
	forced bool
}

// openDirAs opens the data directory for writing or for reading only, according to the options.
func openDirAs(path string, opts Options) (*dataDir, access, error) {
	if opts.ReadOnly {
		d, err := readDataDir(path)
		return d, access{readOnly: true}, err
	}
	d, err := openDataDir(path, opts.Owner)
	if !opts.OrReadOnly || !errors.Is(err, unix.EROFS) {
		return d, access{}, err
	}
	if d, readErr := readDataDir(path); readErr == nil {
		return d, access{readOnly: true, forced: true}, nil
	}
	return nil, access{}, err
}

// readDataDir opens a data directory without changing anything in it.
func readDataDir(path string) (_ *dataDir, err error) {
	d := &dataDir{path: path, readOnly: true}
	defer func() {
		if err != nil {
			err = fmt.Errorf("data directory %s: %w", path, errors.Join(err, d.close()))
		}
	}()
	ours, err := hasIdentity(path)
	switch {
	case errors.Is(err, fs.ErrNotExist), err == nil && !ours:
		return nil, fmt.Errorf("%w: there are no volumes to read; without --read-only, the directory is created", backend.ErrNotFound)
	case err != nil:
		return nil, err
	}
	if d.lock, err = disk.ShareLock(filepath.Join(path, lockName)); err != nil {
		return nil, err
	}
	return d, d.identify()
}

func (a access) fs() disk.FS {
	if a.readOnly {
		return disk.ReadOnlyOS()
	}
	return disk.OS()
}

func (a access) openMeta(path string) (store.Store, error) {
	if a.readOnly {
		return store.OpenBoltReadOnly(path)
	}
	return store.OpenBolt(path)
}
