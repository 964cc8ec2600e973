package media

import (
	"errors"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
	"k8s.io/mount-utils"
)

// Kernel has what needs root or real devices, apart from programs. Only tests change it.
var Kernel = struct {
	MountTable string
	// NumberOf returns 0 for a path that is no block device.
	NumberOf func(device string) uint64
	Bind     func(source, target string, readOnly bool) error
	// Probe returns the error of a file system that has shut down.
	Probe func(path string) error
}{"/proc/self/mountinfo", numberOf, bind, probe}

// nbdMajor is the major number of /dev/nbdN.
const nbdMajor = 43

// Mount is a file system, or the node of a device that is bound to a file.
type Mount struct{ mount.MountInfo }

// MountAt returns the top mount at a path, or nil. It does not touch the file system, which may hang.
func MountAt(path string) (*Mount, error) {
	all, err := mount.ParseMountInfo(Kernel.MountTable)
	return topMount(all, path), err
}

func topMount(all []mount.MountInfo, path string) *Mount {
	path = resolve(path)
	for _, m := range slices.Backward(all) {
		if m.MountPoint == path {
			return &Mount{m}
		}
	}
	return nil
}

func resolve(path string) string {
	path = filepath.Clean(path)
	if dir, err := filepath.EvalSymlinks(filepath.Dir(path)); err == nil {
		return filepath.Join(dir, filepath.Base(path))
	}
	return path
}

// FirstMount returns the mount at the first of some paths that has one, or else any mount of a device, or nil.
func FirstMount(device string, paths ...string) (*Mount, error) {
	all, err := mount.ParseMountInfo(Kernel.MountTable)
	for _, path := range paths {
		if at := topMount(all, path); at != nil {
			return at, nil
		}
	}
	if i := slices.IndexFunc(all, func(m mount.MountInfo) bool { return (&Mount{m}).IsOf(device) }); i >= 0 {
		return &Mount{all[i]}, nil
	}
	return nil, err
}

// OtherMounts lists the mount points of a device, and of the file system that is mounted at except, but not that path.
func OtherMounts(device, except string) (paths []string, err error) {
	all, err := mount.ParseMountInfo(Kernel.MountTable)
	at, except := topMount(all, except), resolve(except)
	for _, m := range all {
		if m.MountPoint != except && ((&Mount{m}).IsOf(device) || at != nil && at.IsOnNBD() && m.Major == at.Major && m.Minor == at.Minor) {
			paths = append(paths, m.MountPoint)
		}
	}
	return paths, err
}

// IsOnNBD says whether the mount is a file system on an nbd device, which may have been disconnected.
func (m *Mount) IsOnNBD() bool { return m.Major == nbdMajor }

// IsDead says whether the file system has shut down after an error, or has made itself read-only.
func (m *Mount) IsDead() bool {
	has := func(option string) bool { return slices.Contains(m.SuperOptions, option) }
	return !m.IsDevice() && (has("ro") && !m.IsReadOnly() || has("emergency_ro") || Kernel.Probe(m.MountPoint) != nil)
}

// probe asks for an extended attribute. Unlike statfs, both ext4 and XFS refuse that after a shutdown.
func probe(path string) error {
	if _, err := unix.Getxattr(path, "user.curve-nbd", nil); errors.Is(err, unix.EIO) {
		return err
	}
	return nil
}

// IsDevice reports whether the mount is a bound device node, and not a file system on the device.
func (m *Mount) IsDevice() bool { return m.FsType == "devtmpfs" || m.FsType == "tmpfs" }

// IsReadOnly looks at this mount, and not at its file system.
func (m *Mount) IsReadOnly() bool { return slices.Contains(m.MountOptions, "ro") }

// IsOf says whether the mount shows a block device.
func (m *Mount) IsOf(device string) bool {
	number := Kernel.NumberOf(device)
	return number != 0 && (number == unix.Mkdev(uint32(m.Major), uint32(m.Minor)) || m.IsDevice() && number == Kernel.NumberOf(m.MountPoint))
}

func numberOf(device string) uint64 {
	var s unix.Stat_t
	if unix.Stat(device, &s) != nil || s.Mode&unix.S_IFMT != unix.S_IFBLK {
		return 0
	}
	return s.Rdev
}

// Bind shows a directory or a device at a new path too, in a directory that exists.
func Bind(source, target string, readOnly bool) (err error) {
	if Kernel.NumberOf(source) == 0 {
		err = os.Mkdir(target, 0o750)
	} else {
		err = unix.Mknod(target, unix.S_IFREG|0o600, 0)
	}
	if err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	return Kernel.Bind(source, target, readOnly)
}

func bind(source, target string, readOnly bool) error {
	if !readOnly {
		return os.NewSyscallError("mount", unix.Mount(source, target, "", unix.MS_BIND, ""))
	}
	if err := bindReadOnly(source, target); !errors.Is(err, unix.ENOSYS) { // since Linux 5.12
		return os.NewSyscallError("mount", err)
	}
	return mount.NewWithoutSystemd("").Mount(source, target, "", []string{"bind", "ro"})
}

// bindReadOnly attaches a mount that is read-only already. A later remount would not propagate to the host.
func bindReadOnly(source, target string) error {
	tree, err := unix.OpenTree(unix.AT_FDCWD, source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return err
	}
	defer unix.Close(tree)
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}); err != nil {
		return err
	}
	return unix.MoveMount(tree, "", unix.AT_FDCWD, target, unix.MOVE_MOUNT_F_EMPTY_PATH)
}

// unmount removes all mounts at a path.
func unmount(path string) error {
	for {
		at, err := MountAt(path)
		if at == nil {
			return err
		}
		// Use a child process: a driver that blocked on the device itself could not be killed.
		if _, err := run("", "umount", "--no-canonicalize", at.MountPoint); err != nil {
			return err
		}
	}
}

// UnmountEverywhere is unmount for a directory that stays. A container that has started with a private copy of the
// mount would keep the device busy, but the kernel detaches such copies when their mount point is removed.
func UnmountEverywhere(dir string) error {
	if err := unmount(dir); err != nil {
		return err
	}
	info, err := os.Stat(dir)
	if err != nil || unix.Rmdir(dir) != nil { // it is gone already, or has never been a mount point of ours
		return nil
	}
	return os.Mkdir(dir, info.Mode().Perm())
}

// Unbind undoes Bind.
func Unbind(target string) error {
	if err := unmount(target); err != nil {
		return err
	}
	if err := os.Remove(target); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}
