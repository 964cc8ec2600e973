package main

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// pinFiles keeps all files below dir in the page cache, until release is called. Without it, a
// comparison may measure the disk: some machines drop pages that nobody has read for a minute, first
// those of the server that was filled first. If it fails, release still has to be called.
func pinFiles(dir string, lock func([]byte) error) (release func(), err error) {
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
		m, err := pinFile(path, lock)
		if m != nil {
			pinned = append(pinned, m)
		}
		return err
	})
}

// pinFile returns the mapping that keeps a file in the page cache, nil for an empty file.
func pinFile(path string, lock func([]byte) error) ([]byte, error) {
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
	if err := lock(m); err != nil {
		return m, &fs.PathError{Op: "mlock", Path: path, Err: err}
	}
	return m, nil
}

// cachedDirs are those whose files a set expects in the page cache. Ceph has a cache of its own.
func cachedDirs(c config, set string) (dirs []string) {
	switch set {
	case "file", "iscsi-file", "nvme", "vhost":
		dirs = []string{c.dir}
	case "cluster", "vhost-cluster", "forwarded":
		dirs, _ = filepath.Glob(filepath.Join(c.dir, "cluster*", "cs*", "chunks"))
	}
	return dirs
}

func (w workload) cold() bool { return strings.HasSuffix(w.name, "cold") }

// measure runs one round of a workload. A cold round begins with an empty page cache, and reads no block twice: it
// ends early if it has gone over the export.
func (s *server) measure(c config, w workload) (r result, err error) {
	if w.cold() {
		syscall.Sync()
		if err := filepath.WalkDir(c.dir, dropCache); err != nil {
			return r, err
		}
	}
	return s.run(w, c.runtime, c.sizeMiB)
}

// dropCache ignores files that the servers remove meanwhile.
func dropCache(path string, entry fs.DirEntry, err error) error {
	if err != nil || !entry.Type().IsRegular() {
		return nil
	}
	f, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer f.Close()
	return unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
}

var warmUp = workload{name: "warm", rw: "read", bs: "128k", depth: 32, numJobs: 1}

// warm has a server read its whole export, and keeps the chunkservers' cached pages until release is called.
// Its reads are too small to bypass the page cache. A machine that drops idle pages can lose the start of the export
// before the end is read, so the passes go on until one hardly needs the disk. Ceph does not use the page cache, so
// it gets a single pass.
func (s *server) warm(c config) (release func(), err error) {
	const maxPasses = 4
	release = func() {}
	for pass := 1; pass <= maxPasses; pass++ {
		before := diskBytes(c.dir, sectorsRead)
		if _, err := s.run(warmUp, 0, c.sizeMiB); err != nil {
			release()
			return nil, err
		}
		missed := (diskBytes(c.dir, sectorsRead) - before) / float64(c.sizeMiB<<20)
		releaseEarlier := release
		release = pinAll(cachedDirs(c, "cluster"), lockCached)
		releaseEarlier()
		fmt.Fprintf(os.Stderr, "%s: warm-up pass %d read %.0f %% from the disk\n", s.name, pass, 100*missed)
		if missed < 0.01 || s.startCeph != nil {
			break
		}
	}
	return release, nil
}

// pinAll is pinFiles for several directories. It only warns of a failure, because only root may lock that much memory.
func pinAll(dirs []string, lock func([]byte) error) (release func()) {
	var releases []func()
	for _, dir := range dirs {
		release, err := pinFiles(dir, lock)
		releases = append(releases, release)
		if err != nil {
			fmt.Fprintln(os.Stderr, "the disk may be measured too, as the page cache cannot be kept:", err)
		}
	}
	return func() {
		for _, release := range releases {
			release()
		}
	}
}

// lockCached locks only the pages of a mapping that are in the page cache. All replicas and their holes would not fit.
func lockCached(m []byte) error {
	const onFault = 1 // MLOCK_ONFAULT
	page := os.Getpagesize()
	cached := make([]byte, (len(m)+page-1)/page)
	if _, _, errno := unix.Syscall(unix.SYS_MINCORE, uintptr(unsafe.Pointer(&m[0])), uintptr(len(m)), uintptr(unsafe.Pointer(&cached[0]))); errno != 0 {
		return errno
	}
	if _, _, errno := unix.Syscall(unix.SYS_MLOCK2, uintptr(unsafe.Pointer(&m[0])), uintptr(len(m)), onFault); errno != 0 {
		return errno
	}
	err := unix.Madvise(m, unix.MADV_RANDOM) // no readahead
	for i := 0; i < len(cached) && err == nil; i++ {
		if cached[i]&1 != 0 {
			err = unix.Madvise(m[i*page:][:1], unix.MADV_POPULATE_READ)
		}
	}
	return err
}
