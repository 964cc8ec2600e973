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
}{"/proc/self/mountinfo", numberOf, bind}

// Mount is a file system, or the node of a device that is bound to a file.
type Mount struct{ mount.MountInfo }

// MountAt returns the top mount at a path, or nil. It does not touch the file system, which may hang.
func MountAt(path string) (*Mount, error) {
	all, err := mount.ParseMountInfo(Kernel.MountTable)
	path = resolve(path)
	for _, m := range slices.Backward(all) {
		if m.MountPoint == path {
			return &Mount{m}, nil
		}
	}
	return nil, err
}

func resolve(path string) string {
	path = filepath.Clean(path)
	if dir, err := filepath.EvalSymlinks(filepath.Dir(path)); err == nil {
		return filepath.Join(dir, filepath.Base(path))
	}
	return path
}

// OtherMounts lists the mount points of a device, except for one.
func OtherMounts(device, except string) (paths []string, err error) {
	all, err := mount.ParseMountInfo(Kernel.MountTable)
	except = resolve(except)
	for _, m := range all {
		if m.MountPoint != except && (&Mount{m}).IsOf(device) {
			paths = append(paths, m.MountPoint)
		}
	}
	return paths, err
}

// IsDevice tells a bound device node from a file system on the device.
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

// Bind shows a directory or a device at a new path too.
func Bind(source, target string, readOnly bool) (err error) {
	if Kernel.NumberOf(source) == 0 {
		err = os.MkdirAll(target, 0o750)
	} else if err = os.MkdirAll(filepath.Dir(target), 0o750); err == nil {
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

// Unmount removes all mounts at a path.
func Unmount(path string) error {
	for {
		at, err := MountAt(path)
		if at == nil {
			return err
		}
		// The driver could not be killed while it waits for a device.
		if _, err := run("", "umount", "--no-canonicalize", at.MountPoint); err != nil {
			return err
		}
	}
}

// Unbind undoes Bind.
func Unbind(target string) error {
	if err := Unmount(target); err != nil {
		return err
	}
	if err := os.Remove(target); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}
