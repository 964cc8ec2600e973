package image

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/opencurve/curve-nbd/backend"
)

// MustFetch reports whether the image is a stream and not raw. QEMU has to seek in such an image, so it needs Fetch.
func (i *Image) MustFetch() bool { return i.stream != nil && i.Format != Raw }

// Fetch copies a stream into a temporary file without a name.
func (i *Image) Fetch(ctx context.Context, o Options) error {
	f, _, err := i.spool(ctx, i.stream, o)
	if err != nil {
		return err
	}
	i.stream, i.footer = nil, 0
	return i.serve(ctx, f)
}

// Verify finds the damage that CopyTo would find only after it has begun to write. It fetches a stream, and
// decodes all data of an image that is not raw. Afterwards the size is known.
func (i *Image) Verify(ctx context.Context, o Options) error {
	if i.stream != nil {
		if err := i.Fetch(ctx, o); err != nil {
			return err
		}
	}
	if i.Format == Raw {
		return nil
	}
	err := Copy(ctx, nowhere{}, i.source, o)
	if err != nil && ctx.Err() == nil {
		return damaged(i.Format, err)
	}
	return err
}

func damaged(format string, cause error) error {
	return fmt.Errorf("%w: the %s image is damaged or was cut short (%v): download or copy it again", backend.ErrInvalid, format, cause)
}

// spool copies r to a sparse temporary file, which lasts until Close.
func (i *Image) spool(ctx context.Context, r io.Reader, o Options) (*os.File, int64, error) {
	explain := func(err error) error {
		return fmt.Errorf("keep the image in %s meanwhile (TMPDIR names another directory): %w", os.TempDir(), err)
	}
	f, err := os.CreateTemp("", "curve-nbd-")
	if err != nil {
		return nil, 0, explain(err)
	}
	i.closes = append(i.closes, func(context.Context) error { return f.Close() })
	if err := os.Remove(f.Name()); err != nil {
		return nil, 0, err
	}
	o.Blank = true
	size, err := FromStream(ctx, temporary{&File{file: f}}, r, o, nil)
	if err == nil {
		err = f.Truncate(size) // zeros at its end were left out
	}
	if failed, ok := errors.AsType[*fs.PathError](err); ok && failed.Path == f.Name() {
		err = explain(err)
	}
	return f, size, err
}

// temporary is a Sink that need not be durable.
type temporary struct{ Sink }

func (temporary) Flush(context.Context) error { return nil }

// nowhere is a Sink that drops everything.
type nowhere struct{}

func (nowhere) WriteAt(context.Context, []byte, int64) error { return nil }
func (nowhere) ZeroAt(context.Context, int64, int64) error   { return nil }
func (nowhere) Flush(context.Context) error                  { return nil }
