package image

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/nbd/client"
)

// Image is the source of a copy, wherever it is. If MustFetch is true, call Fetch first.
type Image struct {
	// Format is the one that the caller named, or that was detected.
	Format string

	size   int64  // -1 where nobody knows
	source Source // nil for a stream
	stream *bufio.Reader
	closes []func(context.Context) error
	// declared is the media type that a web server has named.
	declared string
}

// Stdin stands for what comes from standard input.
const Stdin = "-"

// Open opens the image at a path or URI: a file, block device or pipe, Stdin, an NBD export
// or a file of a web server. With format "" it detects the format.
func Open(ctx context.Context, where, format string) (*Image, error) {
	if format != "" {
		if err := KnownFormat(format); err != nil {
			return nil, err
		}
	}
	i := &Image{Format: format, size: -1}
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
	return fmt.Errorf("%w: %s: use a file, -, or an nbd://, nbd+unix://, http:// or https:// URI", backend.ErrInvalid, where)
}

// IsExport says that an image is behind an NBD server.
func IsExport(where string) bool {
	return strings.HasPrefix(where, "nbd://") || strings.HasPrefix(where, "nbd+unix://") || strings.HasPrefix(where, "nbds")
}

func (i *Image) openExport(ctx context.Context, uri string) error {
	if i.Format != "" && i.Format != Raw {
		return fmt.Errorf("%w: an NBD export is a disk, and raw: it cannot be %s", backend.ErrInvalid, i.Format)
	}
	target, err := client.ParseURI(uri)
	if err != nil {
		return err
	}
	e, err := OpenExport(ctx, target)
	if err != nil {
		return err
	}
	i.closes = append(i.closes, e.Close)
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
	if at, err := f.Seek(0, io.SeekCurrent); kind != 0 && kind != os.ModeDevice || err != nil || at != 0 {
		return i.openStream(waiting{ctx, f})
	}
	head := make([]byte, HeadSize)
	n, err := f.ReadAt(head, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	detect := i.Format == ""
	if err := i.judge(head[:n], info.Size()); err != nil {
		return err
	}
	if detect && i.Format == Raw {
		if err := checkRawEnd(f, info.Size()); err != nil {
			return err
		}
	}
	return i.serve(ctx, f)
}

// judge detects or checks the format by the first bytes. size is that of the file, or less than
// that of head if it is not known.
func (i *Image) judge(head []byte, size int64) (err error) {
	if len(head) < HeadSize {
		size = int64(len(head))
	}
	if i.Format == "" {
		if i.Format, err = Detect(head); i.Format == Raw {
			err = cmp.Or(checkMediaType(i.declared), checkRawText(head, size))
		}
		if err != nil {
			return err
		}
	}
	return Check(i.Format, head)
}

// serve makes a Source of a file whose format is known.
func (i *Image) serve(ctx context.Context, f *os.File) error {
	if i.Format != Raw {
		if err := wholeImage(ctx, f, i.Format); err != nil {
			return err
		}
		q, err := OpenQEMU(ctx, f, i.Format, false)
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

// openWeb reads a file of a web server once and in order, which every server can do.
func (i *Image) openWeb(ctx context.Context, uri string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, uri, nil)
	if err != nil {
		return fmt.Errorf("%w: %w", backend.ErrInvalid, err)
	}
	req.Header.Set("Accept-Encoding", "identity") // else the size is not known
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	i.closes = append(i.closes, func(context.Context) error { return resp.Body.Close() })
	switch {
	case resp.StatusCode == http.StatusNotFound, resp.StatusCode == http.StatusGone:
		return fmt.Errorf("%w: %s: the server says %s", backend.ErrNotFound, uri, resp.Status)
	case resp.StatusCode != http.StatusOK:
		return fmt.Errorf("%s: the server says %s", uri, resp.Status)
	}
	i.size = resp.ContentLength // -1 where it does not say
	i.declared = resp.Header.Get("Content-Type")
	return i.openStream(resp.Body)
}

// openStream looks at the beginning of a stream.
func (i *Image) openStream(r io.Reader) error {
	i.stream = bufio.NewReaderSize(r, HeadSize)
	head, err := i.stream.Peek(HeadSize)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if len(head) < HeadSize { // all of it; none if the program before the pipe has failed
		i.size = int64(len(head))
	}
	return i.judge(head, i.size)
}

// MustFetch says that the image comes in a stream and is not raw: QEMU has to seek in it.
func (i *Image) MustFetch() bool { return i.stream != nil && i.Format != Raw }

// Fetch copies a stream into a temporary file without a name.
func (i *Image) Fetch(ctx context.Context, o Options) error {
	f, err := os.CreateTemp("", "curve-nbd-")
	if err != nil {
		return err
	}
	i.closes = append(i.closes, func(context.Context) error { return f.Close() })
	if err := os.Remove(f.Name()); err != nil {
		return err
	}
	file, err := NewFile(f)
	if err != nil {
		return err
	}
	o.Blank = true
	size, err := FromStream(ctx, file, i.stream, o, nil)
	if err == nil {
		err = f.Truncate(size) // zeros at its end were left out
	}
	if err != nil {
		return fmt.Errorf("keep the %s image in %s meanwhile (TMPDIR names another directory): %w", i.Format, os.TempDir(), err)
	}
	i.stream = nil
	return i.serve(ctx, f)
}

// Size in bytes, -1 where that is known only at the end.
func (i *Image) Size() int64 { return i.size }

// CopyTo copies the image to the beginning of dst, and returns its size. For grow see
// FromStream: it is called for an image of unknown size.
func (i *Image) CopyTo(ctx context.Context, dst Sink, o Options, grow func(context.Context, int64) error) (int64, error) {
	if i.source != nil {
		return i.size, Copy(ctx, dst, i.source, o)
	}
	if i.size >= 0 {
		grow = nil
	}
	return FromStream(ctx, dst, i.stream, o, grow)
}

// BlockSize is the block size that a disk with this image needs: 4096 if its GPT was written
// for that, and 512 otherwise. With another one a kernel finds no partitions, and some file
// systems do not mount.
func (i *Image) BlockSize(ctx context.Context) (int64, error) {
	const signature, small, large = "EFI PART", 512, 4096
	var head []byte
	var err error
	if i.source != nil {
		head = make([]byte, min(i.size, 2*large)) // servers may want whole blocks
		err = i.source.ReadAt(ctx, head, 0)
	} else if head, err = i.stream.Peek(2 * large); errors.Is(err, io.EOF) {
		err = nil
	}
	if err == nil && len(head) == 2*large && strings.HasPrefix(string(head[large:]), signature) && !strings.HasPrefix(string(head[small:]), signature) {
		return large, nil
	}
	return small, err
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

// waiting reads a pipe or terminal, whose reads cannot be interrupted. So it reads only when
// there is something.
type waiting struct {
	ctx  context.Context
	file *os.File
}

func (w waiting) Read(p []byte) (int, error) {
	const look = 100 // milliseconds between looks at ctx
	for {
		if w.ctx.Err() != nil {
			return 0, context.Cause(w.ctx)
		}
		fds := []unix.PollFd{{Fd: int32(w.file.Fd()), Events: unix.POLLIN}}
		n, err := unix.Poll(fds, look)
		if errors.Is(err, unix.EINTR) || n == 0 && err == nil {
			continue
		}
		return w.file.Read(p)
	}
}
