package playground

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/google/renameio/v2"
	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/process"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// A cluster directory holds all of a cluster on this machine:
//
//	cluster.json   its servers: permanent addresses, processes as of their last start
//	lock           held while cluster.json is changed
//	logs/ID.log    what each server prints
//	ID/            each server's data directory
//	ID.removed/    that of an MDS before it was removed from the cluster, and joined again
const (
	clusterFileName = "cluster.json"
	lockName        = "lock"
	logsName        = "logs"

	// lockTimeout is for how long a change waits for another one to be done.
	lockTimeout = 30 * time.Second
)

// Path returns the path of a file of the cluster. It is absolute, because servers have a working directory of their
// own.
func (c *Cluster) Path(names ...string) string {
	path := filepath.Join(append([]string{c.Dir}, names...)...)
	if absolute, err := filepath.Abs(path); err == nil {
		return absolute
	}
	return path // there is no working directory; using the path will report that
}

func (c *Cluster) logFile(m *member) string { return c.Path(logsName, m.ID+".log") }

// read reads cluster.json without locking it, or returns backend.ErrNotFound.
func (c *Cluster) read() (*file, error) {
	name := c.Path(clusterFileName)
	r, err := os.Open(name)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
		return nil, fmt.Errorf("%w: no cluster in %s: name a running one with --mds HOST:PORT or --dir, or make one with `curve-nbd cluster up` or `curve-nbd cluster init`", backend.ErrNotFound, c.Path())
	}
	if err != nil {
		return nil, fmt.Errorf("read the cluster: %w", err)
	}
	defer r.Close()
	b, err := io.ReadAll(io.LimitReader(r, maxFile+1))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	f, err := decode(b)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	for i := range f.Members {
		// Servers work in the cluster's directory. If this is a copy of it, they are not its own.
		if m := &f.Members[i]; m.Process.Alive() && !m.Process.WorksIn(c.Path()) {
			m.Process = process.ID{}
		}
	}
	return f, nil
}

// save replaces cluster.json atomically.
func (c *Cluster) save(f *file) error {
	b, err := json.MarshalIndent(f, "", "  ")
	if err != nil {
		return err
	}
	if err := renameio.WriteFile(c.Path(clusterFileName), append(b, '\n'), 0o600); err != nil {
		return fmt.Errorf("write the cluster's file: %w", err)
	}
	return nil
}

// change runs do under the cluster's lock. It returns backend.ErrNotFound without a cluster, and backend.ErrBusy if the
// lock stays taken.
func (c *Cluster) change(ctx context.Context, do func(*starter) error) error {
	if _, err := c.read(); err != nil { // before a lock file is left where no cluster is
		return err
	}
	return c.locked(ctx, func() error {
		f, err := c.read() // again: it may have changed meanwhile
		if err != nil {
			return err
		}
		return do(&starter{c, f})
	})
}

func (c *Cluster) locked(ctx context.Context, do func() error) error {
	lock, err := os.OpenFile(c.Path(lockName), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return fmt.Errorf("lock the cluster: %w", err)
	}
	defer lock.Close()
	ctx, cancel := context.WithTimeout(ctx, lockTimeout)
	defer cancel()
	for range waits.Polls(ctx) {
		err = unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if err == nil {
			return do()
		}
		if !errors.Is(err, unix.EWOULDBLOCK) {
			return fmt.Errorf("lock %s: %w", lock.Name(), err)
		}
	}
	return fmt.Errorf("%w: another command is at work on the cluster in %s: wait for it", backend.ErrBusy, c.Path())
}

// makeDir makes the directory for a new cluster, unless there is a cluster in it. It returns backend.ErrInvalid if the
// directory holds anything else.
func (c *Cluster) makeDir() error {
	entries, err := os.ReadDir(c.Path())
	switch {
	case errors.Is(err, unix.ENOTDIR):
		return fmt.Errorf("%w: %s is a file: give a directory with --dir", backend.ErrInvalid, c.Path())
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("make the cluster's directory: %w", err)
	case slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() == clusterFileName }):
		return nil
	}
	for _, e := range entries {
		if e.Name() != lockName && e.Name() != logsName { // which an interrupted Up leaves
			return fmt.Errorf("%w: %s is no cluster directory: it holds %s; give an empty or new one with --dir", backend.ErrInvalid, c.Path(), e.Name())
		}
	}
	if err := os.MkdirAll(c.Path(logsName), 0o700); err != nil {
		return fmt.Errorf("make the cluster's directory: %w", err)
	}
	return nil
}

// remove removes all that belongs to the cluster, and the directory if nothing else is in
// it. The servers have stopped before.
func (c *Cluster) remove(f *file) error {
	names := []string{logsName}
	for _, m := range f.Members {
		names = append(names, m.ID, m.ID+removedSuffix)
	}
	// The files that mark the directory as a cluster's are removed last.
	for _, name := range append(names, clusterFileName, lockName) {
		if err := os.RemoveAll(c.Path(name)); err != nil {
			return fmt.Errorf("remove the cluster: %w", err)
		}
	}
	if err := os.Remove(c.Path()); err != nil && !errors.Is(err, unix.ENOTEMPTY) && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("remove the cluster: %w", err)
	}
	return nil
}
