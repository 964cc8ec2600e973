package kernel

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// Announce makes the kernel report a change of a device and its partitions, so that udev
// looks at them again. It does nothing for a device that does not exist.
func (s System) Announce(index int) error {
	nodes, err := s.nodes(index)
	if err != nil {
		return err
	}
	var errs []error
	for _, n := range nodes {
		if err := writeAttribute(filepath.Join(n.dir, "uevent"), "change"); !errors.Is(err, fs.ErrNotExist) { // a partition that went meanwhile
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// writeAttribute writes to a file of sysfs, and never creates one.
func writeAttribute(path, value string) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(value)
	return errors.Join(err, f.Close())
}
