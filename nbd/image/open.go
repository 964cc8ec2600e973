package image

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/nbd/image/internal/layout"
	"github.com/opencurve/curve-nbd/nbd/image/internal/unwrap"
)

// Image is the source of a copy, wherever it is. If MustFetch is true, call Fetch first.
type Image struct {
	// Format is the one that the caller named, or that was detected.
	Format string

	size   int64  // -1 if it is unknown
	source Source // nil for a stream
	stream *bufio.Reader
	closes []func(context.Context) error
	// name is that of the file, or the path of its URL.
	name string
	// sector is the logical sector size of a block device, and otherwise 0.
	sector int64
	// probed is set if the format was detected from the first bytes alone, without help from the name.
	probed bool
	// declared is the media type that a web server has named.
	declared string
	sum      *checksum
	maxSize  int64
	// footer is how much of a stream's size may turn out not to belong to the disk.
	footer int64
	// fixedVHD: the caller has named the format vpc, and the image has no header, so it must end in a footer.
	fixedVHD bool
}

// OpenOptions say what is expected of an image.
type OpenOptions struct {
	// Format is one of Formats, or "" to go by the name, and else by the first bytes. With Raw, nothing is unpacked or checked for being a disk.
	Format string
	// SHA256, if not "", is the checksum of the source before unpacking, in hexadecimal.
	SHA256 string
	// MaxSize, if not 0, is the size of the destination. It limits how much of a stream is read.
	MaxSize int64
}

// Stdin stands for what comes from standard input.
const Stdin = "-"

// Open opens the image at a path or URI: a file, block device or pipe, Stdin, an NBD export or a file of a web server.
// Without a format in o, it detects one. Damage in a stream or a packed file, and a wrong checksum of a stream,
// may show only in Fetch, Verify or CopyTo.
func Open(ctx context.Context, where string, o OpenOptions) (*Image, error) {
	if o.Format != "" {
		if err := knownFormat(o.Format); err != nil {
			return nil, err
		}
	}
	sum, err := parseChecksum(o.SHA256)
	if err != nil {
		return nil, err
	}
	i := &Image{Format: o.Format, size: -1, sum: sum, maxSize: o.MaxSize}
	if err := i.open(ctx, where); err != nil {
		return nil, errors.Join(err, i.Close(context.WithoutCancel(ctx)))
	}
	return i, nil
}

func (i *Image) open(ctx context.Context, where string) error {
	scheme, _, isURI := strings.Cut(where, "://")
	switch {
	case where == Stdin:
		return i.openFile(ctx, os.Stdin)
	case !isURI || strings.Contains(scheme, "/"):
		i.name = where
		f, err := OpenFile(ctx, where, os.O_RDONLY)
		if errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("%w: %w", backend.ErrNotFound, err)
		}
		if err != nil {
			return err
		}
		i.closes = append(i.closes, func(context.Context) error { return f.Close() })
		return i.openFile(ctx, f)
	case IsExport(where):
		return i.openExport(ctx, where)
	case scheme == "http" || scheme == "https":
		return i.openWeb(ctx, where)
	}
	return fmt.Errorf("%w: %s: use a file, -, or an nbd://, nbd+unix://, http:// or https:// URI", backend.ErrInvalid, redacted(where))
}

// IsExport says that an image is behind an NBD server.
func IsExport(where string) bool {
	return strings.HasPrefix(where, "nbd://") || strings.HasPrefix(where, "nbd+unix://") || strings.HasPrefix(where, "nbds")
}

func (i *Image) openExport(ctx context.Context, uri string) error {
	if i.Format != "" && i.Format != Raw {
		return fmt.Errorf("%w: an NBD export is a disk, and raw: it cannot be %s", backend.ErrInvalid, i.Format)
	}
	if i.sum != nil {
		return fmt.Errorf("%w: --sha256 checks a file or a download: omit it for an NBD export", backend.ErrInvalid)
	}
	parsed, err := url.Parse(uri)
	if err != nil {
		return badURI(uri)
	}
	if _, has := parsed.User.Password(); has { // NBD has no use for it, and errors quote the URI
		parsed.User = url.User(parsed.User.Username())
		uri = parsed.String()
	}
	target, err := client.ParseURI(uri)
	if err != nil {
		return err
	}
	e, err := OpenExport(ctx, target)
	if err != nil {
		return err
	}
	i.closes = append(i.closes, e.leave)
	i.Format, i.source, i.size = Raw, e, e.Size()
	return nil
}

// openFile opens a file with a size as a disk, and anything else as a stream.
func (i *Image) openFile(ctx context.Context, f *os.File) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if info.IsDir() {
		return fmt.Errorf("%w: %s is a directory", backend.ErrInvalid, f.Name())
	}
	kind := info.Mode() & os.ModeType
	if kind == os.ModeDevice {
		i.Format, i.sector = cmp.Or(i.Format, Raw), SectorOfDevice(f)
	}
	if at, err := f.Seek(0, io.SeekCurrent); kind != 0 && kind != os.ModeDevice || err != nil || at != 0 {
		return i.openStream(ctx, i.sum.checked(pollingReader{ctx, f}), -1, nil)
	}
	size, err := f.Seek(0, io.SeekEnd) // of a block device too
	if err != nil {
		return err
	}
	all := func() io.Reader { return interruptible(ctx, io.NewSectionReader(f, 0, size)) }
	if i.sum != nil {
		if _, err := io.Copy(io.Discard, i.sum.checked(all())); err != nil {
			return err
		}
	}
	s, err := unwrap.NewStream(all(), size)
	if err != nil {
		return err
	}
	if !i.isOpaque(i.name) && unwrap.Is(s.Head) {
		return i.openStream(ctx, s, size, f)
	}
	detect := i.Format == ""
	if err := i.resolveFormat(s.Head, size); err != nil {
		return err
	}
	if err := i.serve(ctx, f); err != nil {
		return err
	}
	if raw, ok := i.source.(*File); ok && (detect || i.fixedVHD) {
		if err = raw.checkEnd(s.Head); err == nil && i.fixedVHD && raw.size == size {
			err = errNoVHDFooter
		}
		i.size = raw.size
	}
	return err
}

// resolveFormat detects or checks the format by the first bytes. size is that of the file, or negative if it is unknown.
func (i *Image) resolveFormat(head []byte, size int64) (err error) {
	if len(head) < headSize {
		size = int64(len(head))
	}
	if i.Format == "" {
		i.probed = namedFormat(i.name) == ""
		i.Format, err = chooseFormat(i.name, head)
		if i.Format == Raw {
			err = cmp.Or(checkMediaType(i.declared), err)
		}
		if i.Format == Raw && i.probed {
			err = cmp.Or(checkRawText(head, size), err)
		}
		if err != nil {
			return err
		}
	}
	if i.Format == "vpc" && !bytes.HasPrefix(head, []byte(vhdMagic)) { // a fixed VHD is a raw disk and a footer
		i.Format, i.fixedVHD = Raw, true
	}
	return check(i.Format, head)
}

// serve makes a Source of a file whose format is known.
func (i *Image) serve(ctx context.Context, f *os.File) error {
	if i.Format != Raw {
		if err := wholeImage(ctx, f, i.Format); err != nil {
			return err
		}
		if err := i.checkNotInsideDisk(f); err != nil {
			return err
		}
		q, err := openQEMU(ctx, f, i.Format, false)
		if err != nil {
			return err
		}
		i.closes = append(i.closes, q.Close)
		i.source, i.size = q, q.Size()
		return nil
	}
	if err := notWritten(f); err != nil {
		return err
	}
	raw, err := NewFile(f)
	if err != nil {
		return err
	}
	if err := raw.dropFooter(); err != nil {
		return err
	}
	i.source, i.size = raw, raw.Size()
	return nil
}

// checkNotInsideDisk refuses a probed qcow2 image that could also be a raw disk on which a guest stores that image.
// Such a file has a size of whole MiB, and extends far beyond the image's last cluster.
func (i *Image) checkNotInsideDisk(f *os.File) error {
	const mib = 1 << 20
	size, err := f.Seek(0, io.SeekEnd)
	if err == nil && i.probed && i.Format == "qcow2" && size%mib == 0 && size-layout.Qcow2End(f, size) > mib {
		return fmt.Errorf("%w: this is a qcow2 image, or a raw disk that begins with one: say --format qcow2 or --format raw", backend.ErrInvalid)
	}
	return err
}

// openStream unwraps a stream and looks at the beginning of the image. file, if not nil, has the same bytes.
func (i *Image) openStream(ctx context.Context, r io.Reader, size int64, file io.ReaderAt) error {
	s, err := unwrap.NewStream(i.limit(r), size)
	if err == nil && i.Format != Raw {
		s.Name, s.File = i.name, file
		s, err = unwrap.Open(s, unwrap.Options{
			IsOpaque: i.isOpaque, IsDisk: mayBeDisk, IsCertain: looksLikeDisk,
			Limit: func(r io.Reader) io.Reader { return i.limit(interruptible(ctx, r)) },
			Spool: func(r io.Reader) (io.ReaderAt, int64, error) { return i.spool(ctx, r, Options{}) },
		})
	}
	if err != nil {
		return err
	}
	if s.Wrapped {
		i.name, i.declared = s.Name, "" // they described the wrapper
	}
	detect := i.Format == ""
	if err := i.resolveFormat(s.Head, s.Size); err != nil {
		return err
	}
	r, i.size = s, s.Size
	if detect && i.Format == Raw || i.fixedVHD {
		r = rawDisk(s, i.fixedVHD)
		if i.size > sectorSize && i.size%sectorSize == 0 && i.size%(1<<20) != 0 { // a fixed VHD has no whole MiB
			i.footer = sectorSize
		}
	}
	if r, err = i.limitImage(r, s.Head); err != nil {
		return err
	}
	i.stream = bufio.NewReaderSize(r, headSize)
	return nil
}

// Size in bytes, -1 where that is known only at the end. See also MinSize.
func (i *Image) Size() int64 { return i.size }

// MinSize is one sector less than Size for a stream that may end in the footer of a fixed VHD, and otherwise Size.
func (i *Image) MinSize() int64 { return i.size - i.footer }

// CopyTo copies the image to the beginning of dst, and returns its size. For grow see
// FromStream: it is called for an image whose size is unknown, or differs from MinSize.
func (i *Image) CopyTo(ctx context.Context, dst Sink, o Options, grow func(context.Context, int64) error) (int64, error) {
	if i.source != nil {
		return i.size, Copy(ctx, dst, i.source, o)
	}
	if i.size >= 0 && i.footer == 0 {
		grow = nil
	}
	return FromStream(ctx, dst, i.stream, o, grow)
}

// BlockSize is the block size that a disk with this image needs: that of its GPT, or else of its block device, or else 512.
// With another one a kernel finds no partitions, and some file systems do not mount.
func (i *Image) BlockSize(ctx context.Context) (int64, error) {
	otherwise := cmp.Or(i.sector, sectorSize)
	if i.source != nil {
		return SectorOf(ctx, i.source, otherwise)
	}
	head, err := i.stream.Peek(gptHead)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return sectorOfGPT(head, otherwise), err
}

// gptHead covers the header of a GPT for either sector size.
const gptHead = 2 * 4096

// SectorOf returns the sector size that the GPT of a disk was written for, or otherwise if it has none.
func SectorOf(ctx context.Context, disk Source, otherwise int64) (int64, error) {
	head := make([]byte, min(disk.Size(), gptHead)) // servers may want whole blocks
	err := disk.ReadAt(ctx, head, 0)
	return sectorOfGPT(head, otherwise), err
}

func sectorOfGPT(head []byte, otherwise int64) int64 {
	for _, sector := range []int64{sectorSize, 4096} {
		if len(head) == gptHead && bytes.HasPrefix(head[sector:], []byte("EFI PART")) {
			return sector
		}
	}
	return otherwise
}

// SectorOfDevice returns the logical sector size of a block device, or 0 if it is neither of those that volumes have.
func SectorOfDevice(f *os.File) int64 {
	sector, err := unix.IoctlGetUint32(int(f.Fd()), unix.BLKSSZGET)
	if err != nil || sector != sectorSize && sector != 4096 {
		return 0
	}
	return int64(sector)
}

// Close closes the image.
func (i *Image) Close(ctx context.Context) error {
	var errs []error
	for n := len(i.closes) - 1; n >= 0; n-- {
		errs = append(errs, i.closes[n](ctx))
	}
	i.closes = nil
	return errors.Join(errs...)
}
