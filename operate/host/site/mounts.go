package site

// This file keeps a server from filling the empty directory on which its disk should be mounted, and off file systems
// that lose synced data.
//
// Two things say that a disk belongs at a mount point: /etc/fstab, and a note of the mount point that the server wrote
// at its last start. The notes are in the directory of the certificates, which is on the system disk and which every
// server of a cluster can write.

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/google/renameio/v2"
	"github.com/prometheus/procfs"

	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// maxFile bounds what is read of /etc/fstab and of a note.
const maxFile = 1 << 20

// Mount is a mounted file system.
type Mount struct {
	Point, Type, Device string
	// Source is what was mounted, such as /dev/sdb1. Device has its numbers, such as 8:17.
	Source string
	// Options are the options of the file system and of the mount.
	Options map[string]string
	// root is the directory of the file system that Point shows.
	root string
}

// Mounts has the mounts of a machine, in the order of the kernel.
type Mounts struct {
	mounts []Mount
	// wanted has the mount points of /etc/fstab.
	wanted []string
}

// ReadMounts returns the table of this process. Without /proc it is empty, and refuses nothing.
func ReadMounts() (t Mounts) {
	all, _ := procfs.GetMounts()
	for _, m := range all {
		for option, value := range m.SuperOptions {
			m.Options[option] = value
		}
		t.mounts = append(t.mounts, Mount{Point: plain.UnescapeMountField(m.MountPoint), Type: m.FSType, Device: m.MajorMinorVer, Source: plain.UnescapeMountField(m.Source), Options: m.Options, root: plain.UnescapeMountField(m.Root)})
	}
	t.wanted = parseFstab(readFile("/etc/fstab"))
	return t
}

func parseFstab(text string) (points []string) {
	for line := range strings.Lines(text) {
		if f := strings.Fields(line); len(f) > 1 && f[0][0] != '#' && f[1][0] == '/' {
			points = append(points, filepath.Clean(plain.UnescapeMountField(f[1])))
		}
	}
	return points
}

func readFile(path string) string {
	file, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer file.Close()
	text, _ := io.ReadAll(io.LimitReader(file, maxFile))
	return string(text)
}

// Resolve returns an absolute path without links. The end of the path need not exist.
func Resolve(path string) string {
	path, _ = filepath.Abs(path)
	if resolved, err := filepath.EvalSymlinks(path); err == nil || path == filepath.Dir(path) {
		return resolved
	}
	return filepath.Join(Resolve(filepath.Dir(path)), filepath.Base(path))
}

func contains(dir, path string) bool {
	return dir == "/" || path == dir || strings.HasPrefix(path, dir+"/")
}

// Of returns the mount that has a path. A directory that is bound onto itself, as systemd does for
// ReadWritePaths, is no mount of its own.
func (t Mounts) Of(path string) (found Mount) {
	path = Resolve(path)
	above := slices.DeleteFunc(slices.Clone(t.mounts), func(m Mount) bool { return !contains(m.Point, path) })
	slices.SortStableFunc(above, func(a, b Mount) int { return len(a.Point) - len(b.Point) })
	for _, m := range above {
		if m.Device != found.Device || m.root != filepath.Join(found.root, strings.TrimPrefix(m.Point, found.Point)) {
			found = m
		}
	}
	return found
}

// UnsafeOption returns the option with which a power cut can lose data that was synced, or "".
func (m Mount) UnsafeOption() string {
	_, noBarrier := m.Options["nobarrier"]
	switch {
	case noBarrier || m.Options["barrier"] == "0":
		return "nobarrier"
	case m.Options["data"] == "writeback":
		return "data=writeback"
	}
	return ""
}

// networked are file systems whose server may confirm a sync that it has not done, which no client can see.
var networked = []string{"nfs", "nfs4", "cifs", "smb3"}

// Check refuses a data directory with an UnsafeOption, and an empty one that is on the network or whose disk is not
// mounted. notes is the directory of the notes.
func (t Mounts) Check(dir, notes string) error {
	on := t.Of(dir)
	if option := on.UnsafeOption(); option != "" {
		return plain.UsageErrorf("%s is on a file system with %s, where a power cut can lose acknowledged writes: mount %s without that option", dir, option, on.Point)
	}
	if entries, _ := os.ReadDir(dir); len(entries) > 0 || len(t.mounts) == 0 {
		return nil
	}
	if slices.Contains(networked, on.Type) {
		return plain.UsageErrorf("%s is on %s, whose server may confirm writes that it has not stored: use a local disk with ext4, XFS or btrfs", dir, on.Type)
	}
	dir = Resolve(dir)
	missing := func(point string) bool {
		return point != "" && point != "/" && contains(point, dir) && !slices.ContainsFunc(t.mounts, func(m Mount) bool { return contains(point, m.Point) && contains(m.Point, dir) })
	}
	if i := slices.IndexFunc(t.wanted, missing); i >= 0 {
		return plain.UsageErrorf("the disk of %s is not mounted: mount %s, or remove it from /etc/fstab if no disk belongs there", dir, t.wanted[i])
	}
	if note := notePath(dir, notes); missing(readFile(note)) {
		return plain.UsageErrorf("the disk of %s is not mounted: mount it on %s as before, or delete %s if no disk belongs there any more", dir, readFile(note), note)
	}
	return nil
}

// Remember notes on which mount point a data directory is.
func (t Mounts) Remember(dir, notes string) error {
	note, point := notePath(dir, notes), t.Of(dir).Point
	switch {
	case point == t.Of(notes).Point || point == "/": // this disk cannot be missing alone
		return os.RemoveAll(note)
	case point == readFile(note):
		return nil
	}
	return renameio.WriteFile(note, []byte(point), 0o644, renameio.WithTempDir(notes))
}

// NoteUse notes that a data directory has had data.
func NoteUse(dir, notes string) error {
	if WasUsed(dir, notes) {
		return nil
	}
	return renameio.WriteFile(usedPath(dir, notes), []byte(dir), 0o644, renameio.WithTempDir(notes))
}

// WasUsed says whether NoteUse was called for a directory since the last ForgetUse.
func WasUsed(dir, notes string) bool { return readFile(usedPath(dir, notes)) != "" }

// ForgetUse removes the notes of a data directory.
func ForgetUse(dir, notes string) error {
	return errors.Join(os.RemoveAll(notePath(dir, notes)), os.RemoveAll(usedPath(dir, notes)))
}

func usedPath(dir, notes string) string {
	return filepath.Join(notes, fmt.Sprintf("used-%.8x.txt", sha256.Sum256([]byte(Resolve(dir)))))
}

func notePath(dir, notes string) string {
	return filepath.Join(notes, fmt.Sprintf("mount-%.8x.txt", sha256.Sum256([]byte(Resolve(dir)))))
}

// InFstab reports whether a mount point is the root or stands in /etc/fstab.
func (t Mounts) InFstab(point string) bool { return point == "/" || slices.Contains(t.wanted, point) }
