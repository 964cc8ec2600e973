package unwrap

import (
	"bytes"
	"compress/bzip2"
	"compress/gzip"
	"compress/zlib"
	"errors"
	"io"

	"github.com/klauspost/compress/zstd"
	"github.com/mikelolasagasti/xz"
)

// maxWindow bounds the memory of a decoder. It allows `xz -9` and `zstd --long`.
const maxWindow = 128 << 20

// Compression names the compression of a file that begins with head, or returns "".
func Compression(head []byte) string {
	has := func(at int, magic string) bool { return len(head) > at && bytes.HasPrefix(head[at:], []byte(magic)) }
	switch {
	case has(0, "\x1f\x8b"):
		return "gzip"
	case has(0, "\xfd7zXZ\x00"):
		return "xz"
	case has(0, "\x28\xb5\x2f\xfd"), has(1, "\x2a\x4d\x18") && head[0]>>4 == 5: // pzstd begins with a skippable frame
		return "zstd"
	case has(0, "BZh"):
		return "bzip2"
	}
	return ""
}

// Decompress removes one compression: a result of Compression, or HTTP's "deflate".
func Decompress(s *Stream, kind string) (r io.Reader, err error) {
	switch kind {
	case "gzip":
		r, err = openGzip(s)
	case "xz":
		r, err = xz.NewReader(s, maxWindow)
	case "zstd": // without concurrency it has no goroutines, and needs no Close
		r, err = zstd.NewReader(s, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxWindow), zstd.WithDecoderMaxMemory(maxWindow))
	case "bzip2":
		r = bzip2.NewReader(s)
	default:
		r, err = zlib.NewReader(s)
	}
	if err != nil {
		return nil, s.explain(kind, err)
	}
	return s.decoded(kind, r), nil
}

func windowTooLarge(err error) bool {
	return errors.Is(err, xz.ErrMemlimit) || errors.Is(err, zstd.ErrWindowSizeExceeded) || errors.Is(err, zstd.ErrDecoderSizeExceeded)
}

// openGzip reads all members. Like gzip(1) it accepts zeros after them, which bsdtar and dd add.
func openGzip(s *Stream) (io.Reader, error) {
	z, err := gzip.NewReader(s.Reader)
	return ReadFunc(func(p []byte) (int, error) {
		for {
			z.Multistream(false)
			n, err := z.Read(p)
			if err == io.EOF {
				s.skipZeros()
				if s.isOpenWrtTrailer() {
					return n, io.EOF
				}
				if err = z.Reset(s.Reader); errors.Is(err, gzip.ErrHeader) {
					err = invalid("other data follows the end of the gzip file: unless that is damage, unpack it first, with `gzip -dc`")
				}
			}
			if n > 0 || err != nil || len(p) == 0 {
				return n, err
			}
		}
	}), err
}

// isOpenWrtTrailer says whether the rest is the metadata or signature that OpenWrt's fwtool appends to an image.
func (s *Stream) isOpenWrtTrailer() bool {
	const magic, size = "FWx0", 16
	if next, _ := s.Peek(2); Compression(next) != "" {
		return false
	}
	rest, err := s.Peek(headSize)
	return err == io.EOF && len(rest) >= size && bytes.HasPrefix(rest[len(rest)-size:], []byte(magic))
}

func (s *Stream) skipZeros() {
	for range maxPadding {
		if next, err := s.Peek(1); err != nil || next[0] != 0 {
			return // the next read repeats an error
		}
		_, _ = s.Discard(1) // it is buffered
	}
}
