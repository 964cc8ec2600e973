package image

import (
	"bytes"
	"cmp"
	"fmt"
	"io"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/nbd/image/internal/layout"
	"github.com/opencurve/curve-nbd/nbd/image/internal/unwrap"
)

var errNoVHDFooter = fmt.Errorf("%w: it is no vpc image, or a fixed one that was cut short: download or copy it again, or name its real format with --format", backend.ErrInvalid)

// rawDiskSize checks a file that was taken for raw, by its name, its head, its last sector and its size. It returns the
// size without the footer of a fixed VHD.
func rawDiskSize(name string, head, last []byte, size int64) (int64, error) {
	const appleTrailer = "koly\x00\x00\x00\x04\x00\x00\x02\x00"
	mayHaveTrailer := namedFormat(name) != Raw
	if mayHaveTrailer && bytes.HasPrefix(last, []byte(appleTrailer)) {
		return 0, noDisk("an Apple disk image", "convert it first, with `qemu-img convert -f dmg -O qcow2`")
	}
	if mayHaveTrailer && layout.IsVHDFooter(last, size) {
		return size - sectorSize, nil
	}
	if want, by := layout.RawSize(head); want > uint64(size) {
		return 0, fmt.Errorf("%w: the image was cut short: it has %d bytes, and its %s needs %d: download or copy it again; %s",
			backend.ErrInvalid, size, by, want, insist)
	}
	if size%sectorSize != 0 {
		return size, checkPartialSector(name, head, size)
	}
	return size, nil
}

// checkEnd applies rawDiskSize to a file.
func (f *File) checkEnd(head []byte) (err error) {
	last := make([]byte, min(f.size, sectorSize))
	if _, err = f.file.ReadAt(last, f.size-int64(len(last))); err == nil {
		f.size, err = rawDiskSize(f.file.Name(), head, last, f.size)
	}
	return err
}

// rawDisk applies rawDiskSize to a stream. It holds back one sector until the stream ends. With fixedVHD, that
// sector must be the footer of one.
func rawDisk(s *unwrap.Stream, fixedVHD bool) io.Reader {
	var done int64
	return unwrap.ReadFunc(func(p []byte) (int, error) {
		switch last, err := s.Peek(sectorSize + 1); err {
		case nil:
			p = p[:min(len(p), s.Buffered()-sectorSize)]
		case io.EOF:
			if fixedVHD && !layout.IsVHDFooter(last, done+int64(len(last))) {
				return 0, errNoVHDFooter
			}
			if size, err := rawDiskSize(s.Name, s.Head, last, done+int64(len(last))); err != nil || size == done {
				return 0, cmp.Or(err, checkMemberSize(s, size), io.EOF)
			}
		default:
			return 0, err
		}
		n, err := s.Read(p)
		done += int64(n)
		return n, err
	})
}

// checkMemberSize keeps the only large file of an archive, such as a program, from passing as a disk.
func checkMemberSize(s *unwrap.Stream, size int64) error {
	if s.Archived && size%sectorSize != 0 {
		return fmt.Errorf("%w: the file in the archive has no whole sectors, so it is probably no disk image: if it is one, extract it first", backend.ErrInvalid)
	}
	return nil
}
