package image

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/nbd/image/internal/unwrap"
)

// The name of a file decides its format wherever it can, because a guest can give its raw disk any first bytes.

// namedFormat returns the format that a file's name implies, or "". The extension .img implies none, because
// distributions use it for every format.
func namedFormat(name string) string {
	name = strings.ToLower(name)
	if slices.Contains([]string{".raw", ".iso"}, path.Ext(name)) || strings.HasSuffix(name, "-flat.vmdk") {
		return Raw
	}
	for _, f := range formats {
		if path.Ext(name) == "."+f.extension {
			return f.name
		}
	}
	return ""
}

// isNamedDisk says whether a file's name is one of those that only disk images have.
func isNamedDisk(name string) bool {
	return slices.ContainsFunc(strings.Split(strings.ToLower(path.Base(name)), "."), func(part string) bool {
		return slices.Contains([]string{"disk", "image", "raw", "img", "iso", "vhd"}, part)
	})
}

// isPipeName reports whether a name is empty, or one that a shell gives to a pipe.
func isPipeName(name string) bool {
	return name == "" || name == "/dev/stdin" || strings.HasPrefix(name, "/dev/fd/")
}

// isOpaque says whether a file is known by its name to begin with the bytes of the disk, as a fixed VHD does.
func (i *Image) isOpaque(name string) bool {
	named := namedFormat(name)
	return i.Format == Raw || i.Format == "" && (named == Raw || named == "vpc")
}

// chooseFormat returns the format of an unwrapped file for which the caller has named none.
func chooseFormat(name string, head []byte) (string, error) {
	named := namedFormat(name)
	if named == Raw || named == "vpc" {
		return named, nil
	}
	found, err := detect(head)
	if err == nil && (named != "" && found != named || unwrap.Unpacked(name) != name) {
		err = fmt.Errorf("%w: the file is named %.20s, but its content is %s: if it is the right file and whole, rename it or say --format %[3]s", backend.ErrInvalid, path.Ext(name), found)
	}
	return found, err
}

// FormatForNewFile returns the format in which to write a file. asked may be "". It refuses a name by which the file
// would be read as something else.
func FormatForNewFile(name, asked string) (string, error) {
	named := namedFormat(name)
	switch {
	case unwrap.Unpacked(name) != name:
		return "", fmt.Errorf("%w: the file would not be packed as %s: export to - and use a pipe, or choose another name", backend.ErrInvalid, path.Ext(name))
	case asked == "":
		return formatOfName(name), nil
	case named != "" && named != asked:
		return "", fmt.Errorf("%w: a file named %s is read as %s, not as %.20s: choose another name", backend.ErrInvalid, path.Ext(name), named, asked)
	}
	return asked, knownFormat(asked)
}

// CheckSectors refuses to write a disk with larger sectors in a format that declares sectors of 512 bytes. Raw, qcow2
// and qed declare no sector size.
func CheckSectors(format string, sector int64) error {
	if sector == sectorSize || slices.Contains([]string{Raw, "qcow2", "qed"}, format) {
		return nil
	}
	return fmt.Errorf("%w: the disk has sectors of %d bytes, and a %s image would declare 512, with which its partitions are not found: use raw or qcow2", backend.ErrInvalid, sector, format)
}
