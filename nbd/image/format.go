package image

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
)

// headSize is how much of an image detect and check need, or all of a shorter one.
const headSize = 64 << 10

// Raw is the format of an image that has the disk's bytes and nothing else.
const Raw = "raw"

const (
	endsInHeader = "ends in its header"
	vhdMagic     = "conectix"
	vmdkParent   = "parentFileNameHint"
	// mergeIt must not name qemu-img, which converts a differencing VHD without its parent's data.
	mergeIt = "Merge it with its parent first, with Hyper-V's Convert-VHD or `VBoxManage clonemedium`"
)

// format is an image format of QEMU's.
type format struct {
	name  string // QEMU's
	magic string
	at    int // where the magic stands
	// check returns why an image is refused, as words that follow "the image", or "".
	check func(head []byte) string
	// extension is that of its files, without the dot.
	extension string
}

var formats = []format{
	{"qcow2", "QFI\xfb\x00\x00\x00\x02", 0, checkQcow2, "qcow2"},
	{"qcow2", "QFI\xfb\x00\x00\x00\x03", 0, checkQcow2, "qcow2"},
	{"vmdk", "KDMV", 0, checkVMDK, "vmdk"},
	{"vhdx", "vhdxfile", 0, nil, "vhdx"},
	{"vpc", vhdMagic, 0, checkVPC, "vhd"},
	{"vdi", "\x7f\x10\xda\xbe", 64, nil, "vdi"},
	{"qed", "QED\x00", 0, checkQED, "qed"},
	{"parallels", "WithoutFreeSpace", 0, nil, "hds"},
	{"parallels", "WithouFreSpacExt", 0, nil, "hds"},
}

// Formats are the names of the formats, Raw first.
func Formats() []string {
	names := []string{Raw}
	for _, f := range formats {
		if !slices.Contains(names, f.name) {
			names = append(names, f.name)
		}
	}
	return names
}

// knownFormat returns backend.ErrInvalid if there is no format with that name.
func knownFormat(name string) error {
	if slices.Contains(Formats(), name) {
		return nil
	}
	return fmt.Errorf("%w: image format %q: use %s", backend.ErrInvalid, name, strings.Join(Formats(), ", "))
}

// formatOfName is the format by a file's extension, Raw for an unknown one.
func formatOfName(name string) string { return cmp.Or(namedFormat(name), Raw) }

// detect returns the format of an image by its first bytes, as QEMU would, or backend.ErrInvalid for a file that is
// recognizably no image. A guest can make its raw disk look like another format by writing these bytes, so call check
// next.
func detect(head []byte) (string, error) {
	for _, f := range formats {
		if f.is(head) {
			return f.name, nil
		}
	}
	if err := checkRawHead(head); err != nil {
		return "", err
	}
	return Raw, nil
}

func (f format) is(head []byte) bool {
	return len(head) >= f.at+len(f.magic) && string(head[f.at:f.at+len(f.magic)]) == f.magic
}

// check returns backend.ErrInvalid if QEMU must not open an image in that format, because it has another format or
// needs other files. An image can name any file, and QEMU would read it with the rights of the user who imports the
// image.
func check(name string, head []byte) error {
	if name == Raw {
		return nil
	}
	at := slices.IndexFunc(formats, func(f format) bool { return f.name == name && f.is(head) })
	if at < 0 {
		return fmt.Errorf("%w: it is no %s image", backend.ErrInvalid, name)
	}
	if formats[at].check == nil {
		return nil
	}
	switch needs := formats[at].check(head); {
	case needs == endsInHeader:
		return damaged(name, errors.New("it "+needs))
	case needs != "" && name == "vpc":
		return fmt.Errorf("%w: the vpc image %s. %s", backend.ErrInvalid, needs, mergeIt)
	case needs != "":
		return fmt.Errorf("%w: the %s image %s. If you trust it, make one file of it first: qemu-img convert -O qcow2 IMAGE WHOLE.qcow2",
			backend.ErrInvalid, name, needs)
	}
	return nil
}

// checkQcow2 reads the header:
//
//	0       4         8                16             20  32           36  72
//	| magic | version | backing offset | backing size | … | encryption | … | incompatible features |
func checkQcow2(head []byte) string {
	const minHeader, v3Header, externalData = 48, 104, 1 << 2
	if len(head) < minHeader {
		return endsInHeader
	}
	if at := binary.BigEndian.Uint64(head[8:]); at != 0 {
		name := ""
		if n := uint64(binary.BigEndian.Uint32(head[16:])); at < uint64(len(head)) && n <= uint64(len(head))-at {
			name = fmt.Sprintf(" %.255q", head[at:at+n])
		}
		return "needs another one, its backing file" + name
	}
	if binary.BigEndian.Uint32(head[32:]) != 0 {
		return "is encrypted"
	}
	if version := binary.BigEndian.Uint32(head[4:]); version >= 3 {
		if len(head) < v3Header {
			return endsInHeader
		}
		if binary.BigEndian.Uint64(head[72:])&externalData != 0 {
			return "has its data in another file"
		}
	}
	return ""
}

// checkVMDK refuses two cases: a header without a capacity, whose descriptor lists other files, and a descriptor that
// names a parent.
func checkVMDK(head []byte) string {
	const capacity, description = 12, 512
	switch {
	case len(head) < description:
		return endsInHeader
	case binary.LittleEndian.Uint64(head[capacity:]) == 0:
		return "has its data in other files"
	case bytes.Contains(head[description:], []byte(vmdkParent)):
		return "needs another one, its parent"
	}
	return ""
}

func checkVPC(head []byte) string {
	const diskType, differencing = 60, 4
	if len(head) < 512 {
		return endsInHeader
	}
	if binary.BigEndian.Uint32(head[diskType:]) == differencing {
		return "needs another one, its parent"
	}
	return ""
}

func checkQED(head []byte) string {
	const features, backing = 16, 1
	if len(head) < 64 {
		return endsInHeader
	}
	if binary.LittleEndian.Uint64(head[features:])&backing != 0 {
		return "needs another one, its backing file"
	}
	return ""
}
