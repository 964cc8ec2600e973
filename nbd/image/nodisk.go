package image

import (
	"archive/tar"
	"bytes"
	"cmp"
	"fmt"
	"mime"
	"net/http"
	"path"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/nbd/image/internal/layout"
	"github.com/opencurve/curve-nbd/nbd/image/internal/unwrap"
)

// A raw image has no signature, so nothing proves that a file is one. These checks refuse what is
// recognizably something else. A caller who names the format Raw skips them.

// sectorSize divides the size of every real disk.
const sectorSize = 512

const (
	convertIt = "convert it first, with `qemu-img convert -O qcow2`"
	extractIt = "extract the disk image from it first"
	restoreIt = "restore it with its own program, and import the disk that this gives"
	decryptIt = "decrypt it first"
	checkIt   = "check the path or the link"
	insist    = "--format raw skips this check, but copies the source byte for byte and unpacks nothing"
)

func unpackIt(command string) string { return "unpack it first, with `" + command + "`" }

// signatures identify files that are not raw disks, and that cannot be read in place or checked for completeness.
var signatures = []struct{ magic, name, cure string }{
	{"\x1f\x8b", "gzip", unpackIt("gzip -dc")},
	{"\xfd7zXZ\x00", "xz", unpackIt("xz -dc")},
	{"\x28\xb5\x2f\xfd", "zstd", unpackIt("zstd -dc")},
	{"BZh", "bzip2", unpackIt("bzip2 -dc")},
	{"\x5d\x00\x00", "lzma", unpackIt("xz -dc")},
	{"\x04\x22\x4d\x18", "lz4", unpackIt("lz4 -dc")},
	{"\x02\x21\x4c\x18", "lz4", unpackIt("lz4 -dc")},
	{"LZIP\x01", "lzip", unpackIt("lzip -dc")},
	{"\x89LZO\x00", "lzop", unpackIt("lzop -dc")},
	{"\x1f\x9d\x90", "compress", unpackIt("gzip -dc")},
	{"7z\xbc\xaf\x27\x1c", "a 7z archive", extractIt},
	{"070701", "a cpio archive", extractIt},
	{"070702", "a cpio archive", extractIt},
	{"070707", "a cpio archive", extractIt},
	{"!<arch>\n", "an ar archive", extractIt},
	{"MSCF\x00\x00\x00\x00", "a cabinet archive", extractIt},
	{"MSWIM\x00\x00\x00", "a WIM archive", extractIt},
	{"VMA\x00", "a Proxmox backup", extractIt},
	{"partclone-image", "a Partclone image", "restore it to a file first"},
	{"EVF\x09\x0d\x0a\xff\x00", "an EWF image", "convert it first, with `ewfexport`"},
	{"EVF2\x0d\x0a\x81\x00", "an EWF image", "convert it first, with `ewfexport`"},
	{"\x3a\xff\x26\xed", "an Android sparse image", "convert it first, with `simg2img`"},
	{"QFI\xfb\x00\x00\x00\x01", "qcow, which qcow2 has replaced", convertIt},
	{"# Disk DescriptorFile", "a description of other VMDK files", convertIt},
	{"SQLite format 3\x00", "an SQLite database", checkIt},
	{"COWD", "a sparse VMDK of ESX", "it may need a parent, so convert its descriptor (the small .vmdk file) with `qemu-img convert -O qcow2`"},
	{"Bochs Virtual HD Image", "a Bochs image", convertIt},
	{"#!/bin/sh\n#V2.0 Format", "a cloop image", convertIt},
	{"btrfs-stream\x00", "a stream of btrfs send", restoreIt},
	{"rbd diff v", "a stream of rbd export-diff", restoreIt},
	{"rbd image v", "an export of rbd in its format 2", "export it again without --export-format"},
	{"xFSdump0", "an archive of xfsdump", restoreIt},
	{"\x00ntfsclone-image", "an image of ntfsclone", restoreIt},
	{"PaRtImAgE-VoLuMe", "a Partimage image", restoreIt},
	{"FsA0", "an archive of FSArchiver", restoreIt},
	{"XBSTCK01", "a stream of xbstream", restoreIt},
	{"PGDMP", "a dump of PostgreSQL", restoreIt},
	{"curve-nbd backup", "a backup of an MDS", "use `curve-nbd mds restore`"},
	{"QEVM\x00\x00\x00", "the memory of a virtual machine", checkIt},
	{"LibvirtQemud", "the memory of a virtual machine", checkIt},
	{"Salted__", "a file that OpenSSL has encrypted", decryptIt},
	{"age-encryption.org/", "a file that age has encrypted", decryptIt},
	{"\x7fELF", "a program or a core dump", checkIt},
	{"\xed\xab\xee\xdb", "an RPM package", checkIt},
	{"xar!\x00", "a xar archive", extractIt},
}

// innerSignatures are those that do not stand at the beginning. Each has a form for either byte order.
var innerSignatures = []struct {
	at          int
	magic, name string
}{
	{8, "\xac\xcb\xba\xf5\x02\x00\x00\x00", "a stream of zfs send"},
	{8, "\x00\x00\x00\x02\xf5\xba\xcb\xac", "a stream of zfs send"},
	{24, "\x6c\xea\x00\x00", "an archive of dump"},
	{24, "\x00\x00\xea\x6c", "an archive of dump"},
}

// mediaTypes are those of documents and archives that a server may declare, or that
// http.DetectContentType finds by a signature long enough not to occur by chance.
var mediaTypes = map[string]struct{ name, cure string }{
	"text/html":                    {"a web page", checkIt},
	"application/xhtml+xml":        {"a web page", checkIt},
	"text/xml":                     {"an XML document", checkIt},
	"application/xml":              {"an XML document", checkIt},
	"application/json":             {"a JSON document", checkIt},
	"application/pdf":              {"a PDF document", checkIt},
	"image/png":                    {"a picture", checkIt},
	"image/jpeg":                   {"a picture", checkIt},
	"image/gif":                    {"a picture", checkIt},
	"application/zip":              {"a zip archive", extractIt},
	"application/x-rar-compressed": {"a RAR archive", extractIt},
}

func noDisk(name, cure string) error {
	return fmt.Errorf("%w: this is %s, not a disk image: %s; %s", backend.ErrInvalid, name, cure, insist)
}

// checkRawHead refuses by the first bytes.
func checkRawHead(head []byte) error {
	for _, s := range signatures {
		if bytes.HasPrefix(head, []byte(s.magic)) {
			return noDisk(s.name, s.cure)
		}
	}
	for _, s := range innerSignatures {
		if bytes.HasPrefix(head[min(s.at, len(head)):], []byte(s.magic)) {
			return noDisk(s.name, restoreIt)
		}
	}
	if _, err := tar.NewReader(bytes.NewReader(head)).Next(); err == nil {
		return noDisk("a tar archive, such as an .ova", extractIt)
	}
	return checkMediaType(http.DetectContentType(bytes.TrimPrefix(head, []byte("\ufeff"))))
}

func checkMediaType(contentType string) error {
	name, _, _ := mime.ParseMediaType(contentType) // without a type nothing is known
	if t, found := mediaTypes[name]; found {
		return noDisk(t.name, t.cure)
	}
	return nil
}

// checkRawText refuses lines of text, such as an error message or a checksum file. A disk that is
// filled with a printable pattern has whole sectors, or is longer than any line. size is -1 if it is unknown.
func checkRawText(head []byte, size int64) error {
	const shortest = 8 // fewer random bytes are printable too often
	isBinary := func(r rune) bool { return r < ' ' && !strings.ContainsRune("\t\r\n", r) || r == utf8.RuneError }
	hasLines := size <= headSize || bytes.ContainsRune(head, '\n')
	if hasLines && size >= shortest && size%sectorSize != 0 && !bytes.ContainsFunc(head[:len(head)-utf8.UTFMax], isBinary) {
		return noDisk("text", checkIt)
	}
	return nil
}

// checkPartialSector checks a file that ends within a sector. Most ordinary files do, and no real disk does. So it
// passes only if nothing shows that it is something else, and if it is a pipe or has the name of a disk image.
func checkPartialSector(name string, head []byte, size int64) error {
	found, err := detect(head)
	err = cmp.Or(err, checkRawText(head, size))
	switch {
	case err != nil:
		return err
	case found != Raw:
		return fmt.Errorf("%w: the file is named as a raw image, but its content is %s: say --format %[2]s", backend.ErrInvalid, found)
	case !isNamedDisk(name) && !isPipeName(name):
		return fmt.Errorf("%w: its %d bytes are no whole sectors, so it is probably no disk image, or cut short: %s; %s", backend.ErrInvalid, size, checkIt, insist)
	}
	return nil
}

// mayBeDisk is false for the files that accompany a disk in an archive. In doubt it is true, so that the archive is
// refused instead of imported in part.
func mayBeDisk(name string, head []byte, size int64) bool {
	const small, appleDouble = 1 << 20, "\x00\x05\x16\x07"
	switch {
	case namedFormat(name) == Raw && size%sectorSize == 0, unwrap.Is(head), slices.ContainsFunc(formats, func(f format) bool { return f.is(head) }):
		return true
	case bytes.Contains(head, []byte(vmdkParent)): // the descriptor of a disk that is incomplete
		return true
	case slices.Contains([]string{".ovf", ".mf", ".cert", ".nvram"}, path.Ext(name)), bytes.HasPrefix(head, []byte(appleDouble)):
		return false
	case size < small && size%sectorSize != 0:
		return false
	}
	return checkMediaType(http.DetectContentType(head)) == nil && checkRawText(head, size) == nil
}

// looksLikeDisk reports whether a file has a positive sign of being a disk. For a raw image, its name may be the only
// one.
func looksLikeDisk(name string, head []byte) bool {
	size, _ := layout.RawSize(head)
	return isNamedDisk(name) || size > 0 || slices.ContainsFunc(formats, func(f format) bool { return f.is(head) })
}
