package kernel

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// fileSystems maps the device number of each file system to its open mount point, or to nil if that cannot be reached.
type fileSystems map[string]*os.File

func (all fileSystems) close() {
	for _, f := range all {
		_ = f.Close() // nothing was written
	}
}

// openFileSystems adds to all the file systems on a device, in any mount namespace.
func (s System) openFileSystems(device string, all fileSystems) error {
	index, err := strconv.Atoi(strings.TrimPrefix(device, "/dev/nbd"))
	if err != nil {
		return fmt.Errorf("%w: %q is no NBD device", backend.ErrInvalid, device)
	}
	nodes, err := s.nodes(index)
	if err != nil {
		return err
	}
	nodes = withHolders(nodes)
	var mounts []*procfs.MountInfo
	err = s.eachMount(func(pid int, m *procfs.MountInfo) {
		if !slices.ContainsFunc(nodes, func(n node) bool { return mountOf(m, n) }) {
			return
		}
		mounts = append(mounts, m)
		if all[m.MajorMinorVer] == nil {
			all[m.MajorMinorVer] = s.openMount(pid, m)
		}
	})
	if err == nil && len(mounts) == 0 {
		return fmt.Errorf("%w: no file system on %s is mounted: leave --freeze out", backend.ErrInvalid, device)
	}
	for _, m := range mounts {
		if all[m.MajorMinorVer] == nil {
			return fmt.Errorf("the file system of %s on %s cannot be reached: are you root, and is another one mounted over it?", device, m.MountPoint)
		}
	}
	return err
}

// withHolders adds the devices that are made of the nodes, such as those of LVM.
func withHolders(nodes []node) []node {
	for i := 0; i < len(nodes); i++ {
		dirs, _ := filepath.Glob(filepath.Join(nodes[i].dir, "holders", "*")) // the pattern is valid
		for _, dir := range dirs {
			if number, err := read(filepath.Join(dir, "dev")); err == nil {
				nodes = append(nodes, node{name: filepath.Base(dir), number: number, dir: dir})
			}
		}
	}
	return nodes
}

// openMount opens a mount point, and returns nil unless it still leads to that mount. The path may lead to another file
// system by now, even the root one.
func (s System) openMount(pid int, m *procfs.MountInfo) *os.File {
	point := plain.UnescapeMountField(m.MountPoint)
	fd, err := unix.Open(s.path("proc", strconv.Itoa(pid), "root", point), unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	info, err := os.ReadFile(s.path("proc/self/fdinfo", strconv.Itoa(fd)))
	if err != nil || !strings.Contains(string(info), fmt.Sprintf("mnt_id:\t%d\n", m.MountID)) {
		_ = unix.Close(fd)
		return nil
	}
	return os.NewFile(uintptr(fd), point)
}
