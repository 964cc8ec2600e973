package embedded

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

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/mds"
)

const (
	identityName = "curve-nbd.json"
	lockName     = "lock"
	metaName     = "meta"
	chunksName   = "chunks"
	metaFileName = "meta.db"
	tmpSuffix    = ".tmp"
	// lostAndFound is in the root of a new ext4 file system.
	lostAndFound = "lost+found"
)

// dataDir is a locked data directory.
type dataDir struct {
	path     string
	identity identity
	lock     *os.File // nil if the directory is read-only and has no lock file
	readOnly bool
}

func (d *dataDir) metaFile() string  { return filepath.Join(d.path, metaName, metaFileName) }
func (d *dataDir) chunksDir() string { return filepath.Join(d.path, chunksName) }

// close releases the lock.
func (d *dataDir) close() error {
	switch {
	case d.lock == nil:
		return nil
	case d.readOnly:
		return d.lock.Close()
	}
	return disk.ReleaseLock(d.lock)
}

// openDataDir locks the data directory at path, and creates it if it is missing or empty.
func openDataDir(path, owner string) (*dataDir, error) {
	d, err := lockDataDir(path, owner)
	if err != nil {
		return nil, fmt.Errorf("data directory %s: %w", path, err)
	}
	if err := d.identify(); err != nil {
		return nil, fmt.Errorf("data directory %s: %w", path, errors.Join(err, d.close()))
	}
	return d, nil
}

func lockDataDir(path, owner string) (*dataDir, error) {
	if path == "" {
		return nil, fmt.Errorf("%w: the path is empty", backend.ErrInvalid)
	}
	if err := makeDir(path); err != nil {
		return nil, err
	}
	// Check this before creating the lock file, so that a foreign directory stays as it is.
	if _, err := hasIdentity(path); err != nil {
		return nil, err
	}
	lock, err := disk.TakeLock(filepath.Join(path, lockName), owner)
	if err != nil {
		return nil, advise(err)
	}
	return &dataDir{path: path, lock: lock}, nil
}

// makeDir creates a missing directory and its parents durably.
func makeDir(path string) error {
	info, err := os.Stat(path)
	switch {
	case err == nil && !info.IsDir():
		return fmt.Errorf("%w: it is a file: use a directory", backend.ErrInvalid)
	case err == nil:
		return nil
	case !errors.Is(err, fs.ErrNotExist):
		return osError(err)
	}
	parent := filepath.Dir(filepath.Clean(path))
	if parent != path {
		if err := makeDir(parent); err != nil {
			return err
		}
	}
	if err := os.Mkdir(path, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return osError(err)
	}
	return osError(disk.OS().SyncDir(parent))
}

// hasIdentity says whether the directory is a data directory. If it is not, and has any foreign
// files, it returns backend.ErrInvalid.
func hasIdentity(path string) (bool, error) {
	entries, err := os.ReadDir(path)
	if err != nil {
		return false, osError(err)
	}
	var foreign []string
	for _, e := range entries {
		switch e.Name() {
		case identityName:
			return true, nil
		case lockName, metaName, chunksName, manifestName, shadowName, intentsName, intentsName + chunkstore.OverwritesSuffix, scrubName, ballastName, identityName + tmpSuffix, lostAndFound:
		default:
			foreign = append(foreign, e.Name())
		}
	}
	if len(foreign) > 0 {
		return false, foreignFiles(foreign)
	}
	// The creation of the data directory may have been interrupted. Then it has no chunks.
	chunk, err := firstFile(filepath.Join(path, chunksName))
	if err != nil || chunk == "" {
		return false, err
	}
	return false, fmt.Errorf("%w: %s is missing, but there are chunks (%s/%s): restore it from a backup", backend.ErrInvalid, identityName, chunksName, chunk)
}

func foreignFiles(names []string) error {
	const shown = 5
	list := strings.Join(names[:min(len(names), shown)], ", ")
	if len(names) > shown {
		list += fmt.Sprintf(" and %d more", len(names)-shown)
	}
	return fmt.Errorf("%w: not a curve-nbd data directory: it has %s; use an empty or new directory", backend.ErrInvalid, list)
}

// firstFile returns the path of any file below dir, relative to dir, "" if there is none.
func firstFile(dir string) (string, error) {
	found := ""
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return nil
		case err != nil:
			return osError(err)
		case !e.IsDir():
			found, _ = filepath.Rel(dir, path)
			return fs.SkipAll
		}
		return nil
	})
	return found, err
}

// identify reads the identity of the directory, or creates the data directory if it has none.
func (d *dataDir) identify() error {
	ours, err := hasIdentity(d.path) // again, as it may have changed before we had the lock
	if err != nil {
		return err
	}
	if !ours {
		return d.initialise()
	}
	if d.identity, err = readIdentity(filepath.Join(d.path, identityName)); err != nil {
		return err
	}
	for _, part := range []string{d.metaFile(), d.chunksDir()} {
		if _, err := os.Stat(part); errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("%w: %s is missing: restore it from a backup, or every volume is lost", backend.ErrInvalid, part)
		} else if err != nil {
			return osError(err)
		}
	}
	return nil
}

// initialise creates the data directory. It writes the identity last, so a crash leaves a directory that the next start
// initialises again.
func (d *dataDir) initialise() error {
	if err := d.discardRemains(); err != nil {
		return err
	}
	for _, dir := range []string{metaName, chunksName} {
		if err := makeDir(filepath.Join(d.path, dir)); err != nil {
			return err
		}
	}
	d.identity = newIdentity()
	// Create the metadata under a temporary name, so that there is never an incomplete meta.db.
	m, err := mds.Open(d.metaFile()+tmpSuffix, mds.Options{StoreID: d.identity.UUID})
	if err != nil {
		return advise(err)
	}
	if err := m.Close(); err != nil {
		return err
	}
	if err := renameDurably(d.metaFile()+tmpSuffix, d.metaFile()); err != nil {
		return err
	}
	content, err := d.identity.encode()
	if err != nil {
		return err
	}
	path := filepath.Join(d.path, identityName)
	if err := writeDurably(path+tmpSuffix, content); err != nil {
		return err
	}
	return renameDurably(path+tmpSuffix, path)
}

// discardRemains removes what an interrupted initialise has left. It refuses to remove anything
// else.
func (d *dataDir) discardRemains() error {
	if _, err := os.Stat(d.metaFile()); err == nil {
		if err := refuseVolumes(d.metaFile()); err != nil {
			return err
		}
	}
	entries, err := os.ReadDir(filepath.Join(d.path, metaName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return osError(err)
	}
	ours := []string{metaFileName, metaFileName + tmpSuffix}
	for _, e := range entries {
		if !slices.Contains(ours, e.Name()) {
			return foreignFiles([]string{metaName + "/" + e.Name()})
		}
	}
	for _, name := range ours {
		if err := os.Remove(filepath.Join(d.path, metaName, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return osError(err)
		}
	}
	return nil
}

// refuseVolumes fails if there is any volume in the metadata.
func refuseVolumes(metaFile string) error {
	m, err := mds.Open(metaFile, mds.Options{})
	if err != nil {
		return err
	}
	defer m.Close()
	active, errActive := m.Volumes(context.Background(), "")
	recycled, errRecycled := m.Recycled(context.Background())
	if err := errors.Join(errActive, errRecycled); err != nil {
		return err
	}
	if n := len(active) + len(recycled); n > 0 {
		return fmt.Errorf("%w: %s is missing, but %s has %d volumes: restore it from a backup", backend.ErrInvalid, identityName, metaFile, n)
	}
	return nil
}

func writeDurably(path string, content []byte) error {
	return osError(disk.WriteSynced(path, func(w io.Writer) error {
		_, err := w.Write(content)
		return err
	}))
}

func renameDurably(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return osError(err)
	}
	return osError(disk.OS().SyncDir(filepath.Dir(to)))
}

// advise adds advice to an error of package backend.
func advise(err error) error {
	switch {
	case errors.Is(err, backend.ErrNoSpace):
		return fmt.Errorf("%w: free some, or use another directory", err)
	case errors.Is(err, backend.ErrReadOnly):
		return fmt.Errorf("%w: remount it for writing, or use another directory", err)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%w for this user: change its owner or mode, run as another user, or serve it with --read-only (%w)", backend.ErrReadOnly, err)
	}
	return err
}

// osError wraps an error of the operating system in one of package backend, with advice. A nil
// error stays nil.
func osError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, unix.EROFS):
		return fmt.Errorf("%w file system: remount it for writing, or use another directory (%w)", backend.ErrReadOnly, err)
	case errors.Is(err, unix.ENOSPC), errors.Is(err, unix.EDQUOT):
		return fmt.Errorf("%w: free some, or use another directory (%w)", backend.ErrNoSpace, err)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%w for this user: change its owner or mode, or run as another user (%w)", backend.ErrReadOnly, err)
	}
	return fmt.Errorf("%w: %w", backend.ErrIO, err)
}
