package media

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	mount "k8s.io/mount-utils"
)

// The driver usually runs in a container, and kubelet outside. A mount that does not propagate there still succeeds,
// and the pod would then write to the empty directory on the node's own disk.

// ErrUnseen means that a mount at some path would stay in the driver's container.
var ErrUnseen = errors.New("a pod would not see the volume")

// CheckSeen returns ErrUnseen unless a process would see a mount at target. dir is what that process has made for it:
// target itself, or its parent. pid is 0 for a process in another PID namespace, whose mounts cannot be read.
func CheckSeen(dir, target string, pid int) error {
	all, err := mount.ParseMountInfo(Kernel.MountTable)
	if err != nil {
		return err
	}
	dir = resolve(dir)
	if !slices.ContainsFunc(all, func(m mount.MountInfo) bool { return m.MountPoint == dir }) { // a dead or hung mount is not touched
		if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("%w, as the directory %s does not exist for the driver", ErrUnseen, dir)
		}
	}
	own, _ := os.Readlink("/proc/self/ns/mnt")
	if other, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/mnt", pid)); err == nil && other == own {
		return nil
	}
	theirs, _ := mount.ParseMountInfo(fmt.Sprintf("/proc/%d/mountinfo", pid))
	if !propagates(all, theirs, filepath.Dir(resolve(target))) {
		return fmt.Errorf("%w, as mounts in %s do not propagate out of the driver's container", ErrUnseen, dir)
	}
	return nil
}

// propagates says whether the mount that holds dir is shared, and has a peer or a slave among theirs if those are known.
func propagates(ours, theirs []mount.MountInfo, dir string) bool {
	var holder mount.MountInfo
	for _, m := range ours {
		if strings.HasPrefix(dir+"/", strings.TrimSuffix(m.MountPoint, "/")+"/") && len(m.MountPoint) >= len(holder.MountPoint) {
			holder = m
		}
	}
	for _, field := range holder.OptionalFields {
		if group, shared := strings.CutPrefix(field, "shared:"); shared {
			return len(theirs) == 0 || slices.ContainsFunc(theirs, func(m mount.MountInfo) bool {
				return slices.ContainsFunc(m.OptionalFields, func(f string) bool { return strings.HasSuffix(f, ":"+group) })
			})
		}
	}
	return false
}
