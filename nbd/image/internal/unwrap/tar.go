package unwrap

import (
	"archive/tar"
	"bytes"
	"io"
)

const (
	tarEndMarker = 1024
	// maxTarHeaders bounds the extended headers before one member.
	maxTarHeaders = 8 << 20
)

func isTar(head []byte) bool {
	const magicAt = 257
	if len(head) > magicAt && bytes.HasPrefix(head[magicAt:], []byte("ustar")) { // a sparse map may be longer than head
		return true
	}
	_, err := tar.NewReader(bytes.NewReader(head)).Next()
	return err == nil
}

func openTar(s *Stream, o Options) (member, error) {
	var from io.Reader
	files := tar.NewReader(ReadFunc(func(p []byte) (int, error) { return from.Read(p) }))
	a := archive{Options: o, kind: "tar", next: func() (member, error) {
		headers := &io.LimitedReader{R: s, N: maxTarHeaders}
		from = headers
		h, err := files.Next()
		from = s
		switch {
		case headers.N == 0, err != nil && err.Error() == "archive/tar: sparse map too long": // not exported
			return member{}, invalid("the tar archive has too long a header or map of holes: %s", extractIt)
		case err == io.EOF && maxTarHeaders-headers.N < tarEndMarker: // archive/tar accepts this
			return member{}, invalid("the tar archive has no end marker, so it was probably cut short: download or copy it again, or %s", extractIt)
		case err != nil:
			return member{}, err
		}
		return member{name: h.Name, size: h.Size, content: files}, nil
	}}
	return a.open(s)
}
