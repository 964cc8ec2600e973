package main

import (
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// pinFiles keeps all files below dir in the page cache, until release is called. Without it, a
// comparison may measure the disk: some machines drop pages that nobody has read for a minute, first
// those of the server that was filled first. If it fails, release still has to be called.
func pinFiles(dir string) (release func(), err error) {
	var pinned [][]byte
	release = func() {
		for _, m := range pinned {
			_ = unix.Munmap(m)
		}
	}
	return release, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		m, err := pinFile(path)
		if m != nil {
			pinned = append(pinned, m)
		}
		return err
	})
}

// pinFile returns the mapping that keeps a file in the page cache, nil for an empty file.
func pinFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil || info.Size() == 0 {
		return nil, err
	}
	m, err := unix.Mmap(int(f.Fd()), 0, int(info.Size()), unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		return nil, &fs.PathError{Op: "mmap", Path: path, Err: err}
	}
	if err := unix.Mlock(m); err != nil {
		return m, &fs.PathError{Op: "mlock", Path: path, Err: err}
	}
	return m, nil
}

// cachedDirs are those whose files a set expects in the page cache. Ceph has a cache of its own.
func cachedDirs(c config, set string) (dirs []string) {
	switch set {
	case "file", "iscsi-file":
		dirs = []string{c.dir}
	case "cluster":
		dirs, _ = filepath.Glob(filepath.Join(c.dir, "cluster*", "cs*", "chunks"))
	}
	return dirs
}
