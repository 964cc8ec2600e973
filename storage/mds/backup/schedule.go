package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	filePrefix, fileSuffix = "mds-", ".backup"
	// fileTime sorts by time, and has no characters that a shell or file system minds.
	fileTime = "20060102T150405Z"
	// retryAfter is the time after which a backup that failed is tried again, if the next one is
	// not due before.
	retryAfter = time.Minute
)

// Schedule makes backups in a directory, and deletes old ones.
type Schedule struct {
	Dir   string
	Every time.Duration
	// Keep is how many are left.
	Keep int
	// Make makes a backup at path.
	Make func(path string) error
	// Trouble is told why there is no backup, "" once there is one.
	Trouble func(string)
	Log     *slog.Logger
}

// Run works until ctx ends. After a start, the next backup is due when it would have been without.
func (s *Schedule) Run(ctx context.Context) {
	for wait := time.Duration(0); ; {
		due, err := s.next()
		wait = time.Until(due)
		if err == nil && wait <= 0 {
			err, wait = s.once(), 0
		}
		if err != nil {
			s.Log.Error("no backup of the metadata was made", "dir", s.Dir, "err", err)
			s.Trouble(fmt.Sprintf("no backup of the metadata was made in %s: %v", s.Dir, err))
			wait = min(s.Every, retryAfter)
		} else {
			s.Trouble("")
		}
		if !waits.Sleep(ctx, wait) {
			return
		}
	}
}

// next returns when the next backup is due.
func (s *Schedule) next() (time.Time, error) {
	made, err := s.backups()
	// Those after now are from before the clock was set back.
	made = slices.DeleteFunc(made, func(name string) bool { return timeOf(name).After(time.Now()) })
	if err != nil || len(made) == 0 {
		return time.Time{}, err
	}
	return timeOf(made[len(made)-1]).Add(s.Every), nil
}

// timeOf is the time in the name of a backup, zero for any other name.
func timeOf(name string) time.Time {
	at, err := time.Parse(filePrefix+fileTime+fileSuffix, name)
	if err != nil {
		return time.Time{}
	}
	return at
}

// backups are the names of those that there are, oldest first.
func (s *Schedule) backups() (names []string, err error) {
	entries, err := os.ReadDir(s.Dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		if !timeOf(e.Name()).IsZero() {
			names = append(names, e.Name())
		}
	}
	slices.Sort(names)
	return names, err
}

func (s *Schedule) once() error {
	if err := os.MkdirAll(s.Dir, 0o700); err != nil {
		return err
	}
	name := filePrefix + time.Now().UTC().Format(fileTime) + fileSuffix
	if err := s.Make(filepath.Join(s.Dir, name)); err != nil {
		return err
	}
	made, err := s.backups()
	// Those after now were named by another clock, and are older than the new one.
	i := slices.Index(made, name) + 1
	for made = slices.Concat(made[i:], made[:i]); err == nil && len(made) > s.Keep; made = made[1:] {
		err = os.Remove(filepath.Join(s.Dir, made[0]))
	}
	if err != nil {
		return fmt.Errorf("delete old backups: %w", err)
	}
	s.Log.Info("backup of the metadata made", "path", filepath.Join(s.Dir, name))
	return nil
}
