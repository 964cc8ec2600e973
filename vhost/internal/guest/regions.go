package guest

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/vhost/internal/wire"
)

// MaxRegions bounds the regions of a guest's memory, as QEMU does.
const MaxRegions = 512

// regionListSize is the room for the list at the end of the in-flight area: a count, and four words for each region.
const regionListSize = (1 + 4*MaxRegions) * wordSize

// NoteRegions stores a list of regions, if the area has room for one.
func (a *Inflight) NoteRegions(list []wire.Region) error {
	if a.regionsAt == 0 {
		return nil
	}
	_, err := a.note.file.WriteAt(wire.Body(uint64(len(list)), list), a.regionsAt)
	return err
}

// Regions returns the list of NoteRegions. The client may have changed it.
func (a *Inflight) Regions() []wire.Region {
	if a.regionsAt == 0 {
		return nil
	}
	stored := make([]byte, regionListSize)
	n, _ := a.note.file.ReadAt(stored, a.regionsAt)
	return decodeRegions(stored[:n])
}

func decodeRegions(stored []byte) []wire.Region {
	count, err := wire.Decode[uint64](stored)
	if err != nil || count > MaxRegions {
		return nil
	}
	list := make([]wire.Region, count)
	if _, err := binary.Decode(stored[wordSize:], binary.LittleEndian, list); err != nil {
		return nil
	}
	return list
}

// Reopen opens the files of regions through /proc, and calls use with each descriptor, which use must not keep.
//
// The gateway may have more rights than its client, so it opens only what the client could have sent: the process must
// belong to the client's user, and must have mapped both this area and the region as shared and writable.
func (a *Inflight) Reopen(pid, uid int, regions []wire.Region, use func(r wire.Region, fd int) error) error {
	if len(regions) == 0 {
		return nil
	}
	process, err := os.Open(fmt.Sprint("/proc/", pid)) // it stays the same process, even if the number is reused
	if err != nil {
		return err
	}
	defer process.Close()
	dir := fmt.Sprint("/proc/self/fd/", process.Fd())
	mapped, err := readMaps(dir)
	var owner unix.Stat_t
	if err = errors.Join(err, unix.Stat(dir, &owner)); err != nil {
		return err
	}
	mapped = slices.DeleteFunc(mapped, func(m clientMapping) bool { return m.mode != "rw-s" })
	if int(owner.Uid) != uid || !slices.ContainsFunc(mapped, func(m clientMapping) bool { return m.file == a.file }) {
		return fmt.Errorf("process %d is not the client", pid)
	}
	for _, r := range regions {
		i := slices.IndexFunc(mapped, func(m clientMapping) bool { return m.has(r.Client) && m.offset+r.Client-m.from == r.Offset })
		if i < 0 {
			continue // it was unplugged meanwhile
		}
		fd, err := reopen(dir, mapped[i].file)
		if err != nil {
			return err
		}
		if err := errors.Join(use(r, fd), unix.Close(fd)); err != nil {
			return err
		}
	}
	return nil
}

// reopen opens a regular file that the process with a directory in /proc has open.
func reopen(dir string, file fileID) (int, error) {
	entries, err := os.ReadDir(dir + "/fd")
	if err != nil {
		return -1, err
	}
	for _, e := range entries {
		found, err := unix.Open(dir+"/fd/"+e.Name(), unix.O_PATH|unix.O_CLOEXEC, 0)
		if err != nil {
			continue
		}
		var s unix.Statx_t // from the cache, as a network file system may not answer
		err = unix.Statx(found, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE|unix.STATX_INO, &s)
		if err == nil && s.Mode&unix.S_IFMT == unix.S_IFREG && file == (fileID{unix.Mkdev(s.Dev_major, s.Dev_minor), s.Ino}) {
			fd, err := unix.Open(fmt.Sprint("/proc/self/fd/", found), unix.O_RDWR|unix.O_CLOEXEC, 0)
			_ = unix.Close(found)
			return fd, err
		}
		_ = unix.Close(found)
	}
	return -1, errors.New("the gateway cannot open the file of a region")
}
