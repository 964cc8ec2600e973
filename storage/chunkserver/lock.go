package chunkserver

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/opencurve/curve-nbd/storage/disk"
)

// lockDir locks the directory at path, and makes it if need be. If another process has it, the
// error is backend.ErrBusy and names that process.
func lockDir(path string) (*os.File, error) {
	if err := os.MkdirAll(path, 0o700); err != nil {
		return nil, disk.Error("make the data directory", err)
	}
	// The lock file would stay in a directory of something else.
	if names, err := disk.OS().ReadDir(path); err == nil && !slices.ContainsFunc(names, isIdentity) {
		if err := checkUnused(names); err != nil {
			return nil, fmt.Errorf("data directory %s: %w", path, err)
		}
	}
	f, err := disk.TakeLock(filepath.Join(path, lockName), "chunkserver")
	if err != nil {
		return nil, fmt.Errorf("data directory %s: %w", path, err)
	}
	return f, nil
}

func unlockDir(f *os.File) error {
	if f == nil {
		return nil
	}
	return disk.ReleaseLock(f)
}
