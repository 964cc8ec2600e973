package site

import (
	"cmp"
	"io"
	"os"
	"path/filepath"
	"strings"
	"unicode"
)

const (
	// maxStacked bounds how many layers of LVM, dm-crypt and RAID are followed, and maxSerials how many disks are named.
	maxStacked = 4
	maxSerials = 4
	// vpdHeader is the length of the header of a SCSI page of vital product data.
	vpdHeader = 4
)

// deviceOf returns the block device of a mount, and the serial numbers of the disks below it. Either may be "". It reads
// only sysfs, because the units of the package let a server open no device.
func deviceOf(sys string, m Mount) (device, serial string) {
	if !strings.HasPrefix(m.Source, "/dev/") {
		return "", ""
	}
	dir, ok := deviceDir(sys, m)
	if !ok {
		return m.Source, ""
	}
	device = m.Source
	if device == "/dev/root" { // the kernel's name for what it has booted from
		device = "/dev/" + filepath.Base(dir)
	}
	serials := serialsOf(dir, maxStacked)
	return device, strings.Join(serials[:min(len(serials), maxSerials)], " ")
}

// deviceDir returns the directory in sysfs of a mount's block device.
func deviceDir(sys string, m Mount) (dir string, ok bool) {
	dir, err := filepath.EvalSymlinks(filepath.Join(sys, "dev/block", m.Device))
	if err != nil { // btrfs has device numbers of its own
		dir, err = filepath.EvalSymlinks(filepath.Join(sys, "class/block", filepath.Base(m.Source)))
	}
	return dir, err == nil
}

// serialsOf returns the serial number of the disk with this directory in sysfs, or those of the disks that it consists of.
func serialsOf(dir string, layers int) (found []string) {
	if exists(filepath.Join(dir, "partition")) {
		dir = filepath.Dir(dir)
	}
	// virtio has the first file, NVMe the second, and SCSI and SATA the third.
	if serial := cmp.Or(readText(dir+"/serial", 0), readText(dir+"/device/serial", 0), readText(dir+"/device/vpd_pg80", vpdHeader)); serial != "" {
		return []string{serial}
	}
	below, _ := filepath.Glob(dir + "/slaves/*")
	for _, link := range below {
		if target, err := filepath.EvalSymlinks(link); err == nil && layers > 0 {
			found = append(found, serialsOf(target, layers-1)...)
		}
	}
	return found
}

// readText returns the printable text of a short file from an offset on, "" after any error.
func readText(path string, offset int) string {
	file, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer file.Close()
	data, _ := io.ReadAll(io.LimitReader(file, 64))
	return strings.TrimSpace(strings.Map(func(r rune) rune {
		if r > unicode.MaxASCII || !unicode.IsPrint(r) {
			return -1
		}
		return r
	}, string(data[min(offset, len(data)):])))
}
