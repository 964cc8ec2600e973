package kernel

import (
	"slices"

	"github.com/prometheus/procfs"
)

// Mounted returns the nodes of a device and its partitions, /dev/nbdN or /dev/nbdNpM, on which this process sees a
// mounted file system.
func (s System) Mounted(index int) ([]string, error) {
	nodes, err := s.nodes(index)
	if err != nil {
		return nil, err
	}
	proc, err := procfs.NewFS(s.path("proc"))
	if err != nil {
		return nil, err
	}
	self, err := proc.Self()
	if err != nil {
		return nil, err
	}
	infos, err := self.MountInfo()
	if err != nil {
		return nil, err
	}
	var mounted []string
	for _, n := range nodes {
		if slices.ContainsFunc(infos, func(m *procfs.MountInfo) bool { return mountOf(m, n) }) {
			mounted = append(mounted, "/dev/"+n.name)
		}
	}
	return mounted, nil
}

// mountOf reports whether a mount is of a node. It also compares the source, because a file system that can span
// several devices has a device number of its own.
func mountOf(m *procfs.MountInfo, n node) bool {
	return m.MajorMinorVer == n.number || m.Source == "/dev/"+n.name
}
