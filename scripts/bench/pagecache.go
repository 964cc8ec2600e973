package main

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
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
	case "file", "iscsi-file", "vhost":
		dirs = []string{c.dir}
	case "cluster", "vhost-cluster":
		dirs, _ = filepath.Glob(filepath.Join(c.dir, "cluster*", "cs*", "chunks"))
	}
	return dirs
}

func (w workload) cold() bool { return strings.HasSuffix(w.name, "cold") }

// measure runs one round of a workload. A cold round goes over the export as often as its time needs, each time with an
// empty page cache, and its result is the median pass.
func (s *server) measure(c config, w workload) (result, error) {
	if !w.cold() {
		return s.run(w, c.runtime, c.sizeMiB)
	}
	var passes []result
	for seconds := 0.0; len(passes) == 0 || seconds < c.runtime.Seconds(); {
		syscall.Sync()
		if err := filepath.WalkDir(c.dir, dropCache); err != nil {
			return result{}, err
		}
		r, err := s.run(w, 0, c.sizeMiB)
		if err != nil {
			return result{}, err
		}
		passes, seconds = append(passes, r), seconds+float64(c.sizeMiB)/r.MiBps
	}
	slices.SortFunc(passes, func(a, b result) int { return cmp.Compare(a.IOPS, b.IOPS) })
	return passes[(len(passes)-1)/2], nil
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

// warm has a server read its whole export, and keeps the chunkservers' cached pages until release is called.
func (s *server) warm(c config) (release func(), err error) {
	if _, err := s.run(workload{name: "warm", rw: "read", bs: "1M", depth: 16, numJobs: 1}, 0, c.sizeMiB); err != nil {
		return nil, err
	}
	return pinAll(cachedDirs(c, "cluster"), lockCached), nil
}

// pinAll is pinFiles for several directories. It only warns of a failure, because only root may lock that much memory.
func pinAll(dirs []string, lock func([]byte) error) (release func()) {
	var releases []func()
	for _, dir := range dirs {
		release, err := pinFiles(dir, lock)
		if releases = append(releases, release); err != nil {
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
