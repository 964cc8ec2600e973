package unwrap

import (
	"archive/zip"
	"bytes"
	"encoding/binary"
	"errors"
	"io"
)

// maxZipDirectory bounds the directory, which archive/zip keeps in memory.
const maxZipDirectory = 1 << 20

func isZip(head []byte) bool {
	return bytes.HasPrefix(head, []byte("PK\x03\x04")) || bytes.HasPrefix(head, []byte("PK\x05\x06"))
}

func openZip(s *Stream, o Options) (_ member, err error) {
	file, size := &zipFile{file: s.File}, s.Size
	if s.File == nil {
		if file.file, size, err = o.Spool(s); err != nil {
			return member{}, err
		}
	}
	s.Reset(bytes.NewReader(nil)) // from here on only the file is read
	z, err := zip.NewReader(file, size)
	if err != nil {
		return member{}, s.explain("zip", err)
	}
	file.listed = true
	a := archive{Options: o, kind: "zip", next: func() (member, error) {
		if len(z.File) == 0 {
			return member{}, io.EOF
		}
		f := z.File[0]
		z.File = z.File[1:]
		return openZipMember(f)
	}}
	return a.open(s)
}

func openZipMember(f *zip.File) (member, error) {
	const encrypted = 1
	switch {
	case !f.Mode().IsRegular() && f.Name != "-": // zip(1) gives its standard input the mode of a pipe
		return member{}, nil
	case f.Flags&encrypted != 0:
		return member{}, invalid("the zip archive is encrypted: %s", extractIt)
	case int64(f.UncompressedSize64) < 0:
		return member{}, zip.ErrFormat
	}
	content, err := f.Open()
	if errors.Is(err, zip.ErrAlgorithm) {
		err = invalid("the zip archive uses compression method %d, not deflate: %s", f.Method, extractIt)
	} else if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return member{name: f.Name, size: int64(f.UncompressedSize64), content: content}, err
}

// zipFile limits what archive/zip reads until it has listed the members.
type zipFile struct {
	file   io.ReaderAt
	read   int
	listed bool
}

func (z *zipFile) ReadAt(p []byte, off int64) (int, error) {
	const end64, end64Size, entriesAt = "PK\x06\x06", 56, 32 // archive/zip allocates for the entries that this record claims
	n, err := z.file.ReadAt(p, off)
	if z.listed {
		return n, err
	}
	z.read += n
	if z.read > maxZipDirectory || n == end64Size && bytes.HasPrefix(p, []byte(end64)) && binary.LittleEndian.Uint64(p[entriesAt:]) > maxMembers {
		return 0, errTooMany
	}
	return n, err
}
