package site

import (
	"path/filepath"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
)

// MediumOf returns the kind of the disk that a directory is on, "" if that is not known.
func MediumOf(dir string) backend.Medium {
	device, ok := deviceDir("/sys", ReadMounts().Of(Resolve(dir)))
	if !ok {
		return ""
	}
	return mediumOf(device, maxStacked)
}

// mediumOf judges the device with this directory in sysfs. One that consists of others is as slow as the slowest of them.
func mediumOf(dir string, layers int) (found backend.Medium) {
	if exists(filepath.Join(dir, "partition")) {
		dir = filepath.Dir(dir)
	}
	below, _ := filepath.Glob(dir + "/slaves/*")
	for _, link := range below {
		if target, err := filepath.EvalSymlinks(link); err == nil && layers > 0 && found != backend.HDD {
			found = mediumOf(target, layers-1)
		}
	}
	if len(below) > 0 || strings.HasPrefix(filepath.Base(dir), "vd") { // every virtio disk claims to rotate
		return found
	}
	return map[string]backend.Medium{"0": backend.SSD, "1": backend.HDD}[readText(dir+"/queue/rotational", 0)]
}
