// Package unwrap takes a disk image out of compressed files and archives, which it recognizes by their content.
//
// A Stream returns io.EOF only after every wrapper has been read to its end and found complete. An error of the
// source is passed on unchanged, and all other errors are backend.ErrInvalid.
package unwrap

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// headSize is the number of bytes by which a file is recognized.
	headSize = 64 << 10
	// maxDepth allows a compressed disk in a compressed archive.
	maxDepth = 3
	// maxPadding bounds what may follow the end of a wrapper.
	maxPadding = 16 << 20
)

// Stream is the content of a file.
type Stream struct {
	*bufio.Reader
	// Name is that of the file, of a member of an archive, or either without the extension of its compression. It may be "".
	Name string
	// Head is the first headSize bytes, or all of a shorter file.
	Head []byte
	// Size is -1 if it is unknown.
	Size int64
	// File, if not nil, has the same bytes.
	File io.ReaderAt
	// Wrapped is set if the content came out of a wrapper, and Archived if one of those was an archive.
	Wrapped, Archived bool

	source *sticky
}

// NewStream reads the head of r.
func NewStream(r io.Reader, size int64) (*Stream, error) {
	s := &Stream{Size: size, source: &sticky{r: r}}
	s.Reader = bufio.NewReaderSize(s.source, headSize)
	head, err := s.Peek(headSize)
	if err == io.EOF {
		s.Size, err = int64(len(head)), nil
	}
	s.Head = append(s.Head, head...)
	return s, err
}

// Options are the decisions that Open leaves to its caller. All are required.
type Options struct {
	// IsOpaque says that the content of a file with this name is no wrapper, whatever it looks like.
	IsOpaque func(name string) bool
	// IsDisk distinguishes the disk in an archive from the files that accompany it.
	IsDisk func(name string, head []byte, size int64) bool
	// IsCertain reports whether a file shows a positive sign of being a disk. If not, it is accepted only as the sole
	// file of an archive.
	IsCertain func(name string, head []byte) bool
	// Spool stores a zip archive, whose directory is at its end.
	Spool func(io.Reader) (io.ReaderAt, int64, error)
	// Limit bounds the content of each wrapper.
	Limit func(io.Reader) io.Reader
}

// Is reports whether head is the beginning of a wrapper.
func Is(head []byte) bool { return kindOf(head) != "" }

func kindOf(head []byte) string {
	switch {
	case isTar(head): // first, because it begins with a file name, which may look like a signature
		return "tar"
	case isZip(head):
		return "zip"
	}
	return Compression(head)
}

// extensions are those of the wrappers.
var extensions = []string{".gz", ".xz", ".zst", ".bz2", ".tar", ".tgz", ".txz", ".zip", ".ova"}

// Unpacked returns a file's name without the extension of a wrapper.
func Unpacked(name string) string {
	if ext := path.Ext(name); slices.Contains(extensions, strings.ToLower(ext)) {
		return strings.TrimSuffix(name, ext)
	}
	return name
}

// Open removes all wrappers from s.
func Open(s *Stream, o Options) (*Stream, error) {
	for depth := 0; Is(s.Head) && !o.IsOpaque(s.Name); depth++ {
		if depth == maxDepth {
			return nil, invalid("the image is packed more than %d times: unpack it first", maxDepth)
		}
		kind, inner := kindOf(s.Head), member{name: Unpacked(s.Name), size: -1}
		var err error
		switch kind {
		case "tar":
			inner, err = openTar(s, o)
		case "zip":
			inner, err = openZip(s, o)
		default:
			inner.content, err = Decompress(s, kind)
		}
		if err != nil && s.Archived {
			return nil, fmt.Errorf("%w (this is a packed file within the outer archive: if that has a disk too, %s)", err, extractIt)
		} else if err != nil {
			return nil, err
		}
		archived := s.Archived || kind == "tar" || kind == "zip"
		if s, err = NewStream(o.Limit(inner.content), inner.size); err != nil {
			return nil, err
		}
		s.Name, s.Wrapped, s.Archived = inner.name, true, archived
	}
	return s, nil
}

// decoded explains the errors of a decoder of s, and reads s to its end when the decoder has finished.
func (s *Stream) decoded(kind string, decoder io.Reader) io.Reader {
	r := AtEnd(decoder, func() error {
		_, err := io.Copy(io.Discard, Limit(s, maxPadding, invalid("more than %d MiB follow the end of the %s file: unpack it first", maxPadding>>20, kind)))
		return err
	})
	return ReadFunc(func(p []byte) (int, error) {
		n, err := r.Read(p)
		if err != nil && err != io.EOF {
			err = s.explain(kind, err)
		}
		return n, err
	})
}

// explain finds the cause of an error from a decoder of s.
func (s *Stream) explain(kind string, err error) error {
	switch {
	case s.source.err != nil && s.source.err != io.EOF:
		return s.source.err
	case errors.Is(err, backend.ErrInvalid):
		return err
	case windowTooLarge(err):
		return invalid("the %s file needs a window of more than %d MiB: unpack it first, with `%s`", kind, maxWindow>>20, map[string]string{"xz": "xz -d", "zstd": "zstd -d --long=31"}[kind])
	}
	return invalid("the %s file is damaged or was cut short (%v): download or copy it again", kind, err)
}

func invalid(format string, args ...any) error {
	return fmt.Errorf("%w: %s", backend.ErrInvalid, fmt.Sprintf(format, args...))
}
