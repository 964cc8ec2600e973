package media

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"k8s.io/mount-utils"
	utilexec "k8s.io/utils/exec"
)

// The file systems.
const (
	Ext4 = "ext4"
	XFS  = "xfs"
)

// ErrMount means that the kernel has refused a file system or its options.
var ErrMount = errors.New("the file system cannot be mounted")

// mkfs has the command for each file system. Neither command discards, which would remove the mark. Both file systems
// write whole blocks of the store.
var mkfs = map[string][]string{
	Ext4: {"mkfs.ext4", "-q", "-F", "-m0", "-b4096", "-Enodiscard"},
	XFS:  {"mkfs.xfs", "-q", "-f", "-K", "-ssize=4096"},
}

// Mount mounts the file system of a disk, at the disk's full size. A blank disk is formatted first. kind may be "".
func (d Disk) Mount(path, kind string, options []string) error {
	kind, err := d.prepare(kind)
	if err != nil {
		return err
	}
	options = slices.Clone(options)
	if d.Discards && !d.ReadOnly { // first, so that nodiscard overrides it
		options = slices.Insert(options, 0, "discard")
	}
	if kind == XFS { // a clone has the UUID of its source
		options = append(options, "nouuid")
	}
	if d.ReadOnly {
		options = append(options, "ro")
	}
	if _, err := run("", append([]string{"mount"}, mount.MakeMountArgs(d.Path, path, kind, options)...)...); err != nil {
		return fmt.Errorf("%w: check the mount options, and the kernel's log on the node: %w", ErrMount, err)
	}
	at, err := MountAt(path)
	if at == nil {
		return cmp.Or(err, ErrMount)
	} else if at.IsDead() {
		return errors.New("the file system has stopped after an error, and a process on this node still has a file of it open: end that process")
	}
	return at.Grow(d.Path)
}

// prepare returns the kind of file system that the disk has afterwards.
func (d Disk) prepare(want string) (string, error) {
	found, err := d.look()
	switch {
	case err != nil:
		return "", err
	case found.kind == luks || found.reserved:
		return "", fmt.Errorf(`%w, as it is encrypted: use a class with encrypted: "true"`, ErrForeign)
	case found.kind == "":
		return cmp.Or(want, Ext4), d.makeFileSystem(found, cmp.Or(want, Ext4))
	case mkfs[found.kind] == nil || found.kind != cmp.Or(want, found.kind):
		return "", fmt.Errorf("%w with %s, as it has other content (%s): use a class of that file system, or a block volume", ErrForeign, cmp.Or(want, Ext4), found.kind)
	case found.kind == Ext4 && !d.ReadOnly:
		if _, err := run("", "e2fsck", "-p", d.Path); err != nil && exitCode(err) != 1 { // 1 means repaired
			return "", err
		}
	}
	return found.kind, d.unmark(found)
}

// makeFileSystem keeps ext4 from writing zeros over zeros: its journal and inode tables would take 2 % of the volume.
func (d Disk) makeFileSystem(found content, kind string) error {
	if kind == Ext4 && d.KeepsZeros && !found.marked {
		err := d.format(found, "", append(slices.Clone(mkfs[kind]), "-Enodiscard,assume_storage_prezeroed=1")...)
		found.marked = true
		if exitCode(err) != 1 { // e2fsprogs before 1.47 refuses the option
			return err
		}
	}
	return d.format(found, "", mkfs[kind]...)
}

// Grow extends a writable file system to the size of its device.
func (m *Mount) Grow(device string) (err error) {
	if !m.IsDevice() && !m.IsReadOnly() {
		_, err = mount.NewResizeFs(utilexec.New()).Resize(device, m.MountPoint)
	}
	return err
}
