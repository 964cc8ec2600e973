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
	// fileTime sorts by time, and has no characters that are special to a shell or a file system.
	fileTime = "20060102T150405Z"
	// retryAfter is the time after which a backup that failed is tried again, if the next one is
	// not due before.
	retryAfter = time.Minute
)

// Schedule makes backups in a directory, and deletes old ones.
type Schedule struct {
	Dir   string
	Every time.Duration
	// Keep is how many backups are kept.
	Keep int
	// Make makes a backup at path.
	Make func(path string) error
	// Trouble is called with the reason why a backup has failed, and with "" once one has succeeded.
	Trouble func(string)
	Log     *slog.Logger
}

// Run makes backups until ctx ends. It continues the schedule from the newest backup in Dir, so a restart does not
// shift it.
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
	// Ignore backups with a time in the future: the clock was set back since.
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

// backups returns the names of the existing backups, oldest first.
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
	// Backups with a later name were made by a clock that was ahead. They count as the oldest.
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
