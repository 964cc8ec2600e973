package image

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// File is an image in a file or on a block device: its bytes as they are.
type File struct {
	file *os.File
	size int64
	// solid: the file system does not report holes. cannotPunch: it does not make them.
	solid, cannotPunch atomic.Bool
}

// NewFile returns the image in f, which the caller closes.
func NewFile(f *os.File) (*File, error) {
	size, err := f.Seek(0, io.SeekEnd) // of a block device too
	if err != nil {
		return nil, err
	}
	return &File{file: f, size: size}, nil
}

// dropFooter excludes the footer of a fixed VHD from the size, if the file is named .vhd. Unlike checkEnd, it also
// applies if the caller has named the format Raw.
func (f *File) dropFooter() error {
	const footer, diskType, fixed = 512, 60, 2
	if formatOfName(f.file.Name()) != "vpc" || f.size < footer {
		return nil
	}
	last := make([]byte, footer)
	if _, err := f.file.ReadAt(last, f.size-footer); err != nil {
		return err
	}
	if string(last[:8]) == "conectix" && binary.BigEndian.Uint32(last[diskType:]) == fixed {
		f.size -= footer
	}
	return nil
}

// Size implements Source.
func (f *File) Size() int64 { return f.size }

// Extent implements Source.
func (f *File) Extent(_ context.Context, off int64) (length int64, zeros bool, err error) {
	if f.solid.Load() {
		return f.size - off, false, nil
	}
	fd := int(f.file.Fd())
	data, err := unix.Seek(fd, off, unix.SEEK_DATA)
	switch {
	case errors.Is(err, unix.ENXIO): // a hole up to the end, unless the file was cut
		return f.size - off, true, f.whole()
	case err != nil:
		f.solid.Store(true)
		return f.size - off, false, nil
	case data > off:
		return data - off, true, nil
	}
	hole, err := unix.Seek(fd, off, unix.SEEK_HOLE)
	if err != nil || hole <= off {
		f.solid.Store(true)
		return f.size - off, false, nil
	}
	return hole - off, false, nil
}

// ReadAt implements Source.
func (f *File) ReadAt(_ context.Context, p []byte, off int64) error {
	n, err := f.file.ReadAt(p, off)
	if n == len(p) {
		return nil
	}
	if errors.Is(err, io.EOF) {
		return fmt.Errorf("%s ends at %d bytes, and had %d: somebody changes it", f.file.Name(), off+int64(n), f.size)
	}
	return err
}

// WriteAt implements Sink.
func (f *File) WriteAt(_ context.Context, p []byte, off int64) error {
	_, err := f.file.WriteAt(p, off)
	return err
}

// ZeroAt implements Sink.
func (f *File) ZeroAt(ctx context.Context, off, length int64) error {
	if !f.cannotPunch.Load() {
		err := unix.Fallocate(int(f.file.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, length)
		if err == nil {
			return nil
		}
		f.cannotPunch.Store(true)
	}
	return writeZeros(ctx, f, off, length)
}

// writeZeros is ZeroAt for a Sink that cannot do better.
func writeZeros(ctx context.Context, dst Sink, off, length int64) error {
	zeros := make([]byte, min(length, pieceSize))
	for end := off + length; off < end; off += int64(len(zeros)) {
		zeros = zeros[:min(end-off, int64(len(zeros)))]
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err := dst.WriteAt(ctx, zeros, off); err != nil {
			return err
		}
	}
	return nil
}

// Flush implements Sink.
func (f *File) Flush(context.Context) error { return f.file.Sync() }
