package shutdown

// This file finds what is built on a block device, and takes it down from the top: swap, mounts, loop devices,
// device mapper targets such as LUKS and LVM, and md arrays.
//
// It reads only procfs and the parts of sysfs that never wait, so it also works on a device that does not answer.

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/prometheus/procfs"

	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// layerKind says what a layer is.
type layerKind int

// The kinds of layers. layerOther is one that this package cannot take down, such as bcache.
const (
	layerOther layerKind = iota
	layerSwap
	layerMount
	layerLoop
	layerMapper
	layerArray
	// layerRoot is the mount of the root file system.
	layerRoot
)

// layer is one thing that is built on a device.
type layer struct {
	Kind layerKind
	// Path is the layer's device or swap file. For a mount, it is the device that is mounted.
	Path string
	// Top says that nothing is built on this layer.
	Top bool
}

// Stack has the mounts, swap areas and loop devices of one moment, as this process sees them.
type Stack struct {
	root   string
	mounts []*procfs.MountInfo
	// backed are the swap areas and loop devices, which sysfs does not list as holders.
	backed []backed
}

type backed struct {
	kind       layerKind
	path, file string
}

// ReadStack looks at this machine.
func ReadStack() (*Stack, error) { return read("/") }

func read(root string) (*Stack, error) {
	m := &Stack{root: root}
	proc, err := procfs.NewFS(filepath.Join(root, "proc"))
	if err != nil {
		return nil, err
	}
	self, err := proc.Self()
	if err == nil {
		m.mounts, err = self.MountInfo()
	}
	if err != nil {
		return nil, err
	}
	swaps, err := proc.Swaps()
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // a kernel without swap
		return nil, err
	}
	for _, s := range swaps {
		m.backed = append(m.backed, backed{layerSwap, plain.UnescapeMountField(s.Filename), plain.UnescapeMountField(s.Filename)})
	}
	for _, loop := range m.names("loop*") {
		if file := m.attribute(loop, "loop/backing_file"); file != "" {
			m.backed = append(m.backed, backed{layerLoop, "/dev/" + loop, file})
		}
	}
	return m, nil
}

// names returns the last elements of the paths below /sys/class/block that match a pattern.
func (m *Stack) names(pattern string) []string {
	found, _ := filepath.Glob(filepath.Join(m.root, "sys/class/block", pattern)) // the patterns are valid
	for i := range found {
		found[i] = filepath.Base(found[i])
	}
	return found
}

// attribute returns "" if a device has no such file, or has just gone.
func (m *Stack) attribute(device, file string) string {
	text, _ := os.ReadFile(filepath.Join(m.root, "sys/class/block", device, file))
	return strings.TrimSuffix(string(text), "\n")
}

// describe returns the kind of a device and the path by which users know it.
func (m *Stack) describe(name string) (layerKind, string) {
	if mapped := m.attribute(name, "dm/name"); mapped != "" {
		return layerMapper, "/dev/mapper/" + mapped
	} else if strings.HasPrefix(name, "md") {
		return layerArray, "/dev/" + name
	}
	return layerOther, "/dev/" + name
}

// On returns the layers on a device such as /dev/nbd0 and on its partitions. Each comes before those that it is built on.
func (m *Stack) On(device string) []layer { return m.on(filepath.Base(device), nil) }

func (m *Stack) on(name string, below []string) (layers []layer) {
	below = append(below, name)
	for _, partition := range m.names(name + "/" + name + "p*") {
		layers = append(layers, m.on(partition, below)...)
	}
	for _, holder := range m.names(name + "/holders/*") {
		kind, path := m.describe(holder)
		layers = append(layers, under(m.on(holder, below), kind, path)...)
	}
	_, path := m.describe(name)
	number := m.attribute(name, "dev")
	isNode := func(file string) bool { return file == path || file == "/dev/"+name }
	// btrfs has a number of its own, and its mount names only one of its devices, perhaps by a link.
	members := m.btrfsMembers(name)
	isOurs := func(mount *procfs.MountInfo) bool {
		return mount != nil && (mount.MajorMinorVer == number || isNode(mount.Source) || slices.Contains(members, m.deviceName(mount.Source)))
	}
	layers = append(layers, m.backedBy(isNode, below)...)
	if isOurs(m.mountOf("/")) {
		layers = append(layers, layer{Kind: layerRoot, Path: path})
	}
	if i := slices.IndexFunc(m.mounts, isOurs); i >= 0 {
		if m.mounts[i].MajorMinorVer != number {
			path = plain.UnescapeMountField(m.mounts[i].Source)
		}
		layers = append(layers, under(m.backedBy(func(file string) bool { return isOurs(m.mountOf(file)) }, below), layerMount, path)...)
	}
	return layers
}

// btrfsMembers returns the name of a device, with those of the others in the same btrfs.
func (m *Stack) btrfsMembers(name string) []string {
	members := []string{name}
	links, _ := filepath.Glob(filepath.Join(m.root, "sys/fs/btrfs/*/devices", name)) // the pattern is valid
	for _, link := range links {
		entries, _ := os.ReadDir(filepath.Dir(link)) // it may just have been unmounted
		for _, e := range entries {
			members = append(members, e.Name())
		}
	}
	return members
}

// deviceName returns the kernel's name for the source of a mount, or "" if that is no device.
func (m *Stack) deviceName(source string) string {
	if !strings.HasPrefix(source, "/dev/") {
		return ""
	}
	target, _ := os.Readlink(filepath.Join(m.root, plain.UnescapeMountField(source)))
	return filepath.Base(cmp.Or(target, source))
}

// backedBy returns the swap areas and loop devices on some files, with what is built on them.
func (m *Stack) backedBy(isOurs func(file string) bool, below []string) (layers []layer) {
	for _, b := range m.backed {
		if name := filepath.Base(b.path); isOurs(b.file) && b.kind == layerSwap {
			layers = append(layers, under(nil, layerSwap, b.path)...)
		} else if isOurs(b.file) && !slices.Contains(below, name) { // an image that is mounted over its own directory seems built on itself
			layers = append(layers, under(m.on(name, below), layerLoop, b.path)...)
		}
	}
	return layers
}

func under(above []layer, kind layerKind, path string) []layer {
	return append(above, layer{kind, path, len(above) == 0})
}

// mountOf returns the mount that has a file, or nil. It goes by paths, because stat could wait for the device.
func (m *Stack) mountOf(file string) (found *procfs.MountInfo) {
	for _, mount := range m.mounts {
		within := strings.HasPrefix(file, strings.TrimSuffix(plain.UnescapeMountField(mount.MountPoint), "/")+"/")
		if within && len(mount.MountPoint) >= len(cmp.Or(found, mount).MountPoint) {
			found = mount
		}
	}
	return found
}
