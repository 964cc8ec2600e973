package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"golang.org/x/term"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/nbd/image"
)

// ExportOptions says what Export copies, and to where.
type ExportOptions struct {
	Volume string
	// To is a file, a block device, an NBD URI, or "-" for Stdout.
	To     string
	Stdout io.Writer
	// Format is one of image.Formats; "" goes by the name of the file.
	Format string
	// Overwrite replaces a file. Devices and NBD exports always need it.
	Overwrite bool
}

// Export copies a volume to a disk image. It returns the volume if the image is complete, even with an error
// from closing the volume.
func Export(ctx context.Context, g Gateway, o ExportOptions) (*backend.VolumeInfo, error) {
	out := exporting{Gateway: g, ExportOptions: o}
	var err error
	if !image.IsExport(o.To) {
		out.Format, err = image.FormatForNewFile(o.To, o.Format)
	}
	if err != nil {
		return nil, err
	}
	out.Format = cmp.Or(out.Format, image.Raw)
	if out.moment, err = g.openMoment(ctx, o.Volume); err != nil {
		return nil, err
	}
	out.src = out.moment.data
	out.sector, err = g.sectorOf(ctx, out.moment)
	if err == nil {
		err = out.write(ctx)
	}
	if err != nil {
		return nil, out.moment.close(ctx, err)
	}
	if out.sector != smallSector {
		g.Notes.add("note: the disk has sectors of %d bytes, which the image does not record: set that where you attach or import it", out.sector)
	}
	v := out.moment.of
	v.Size = out.src.Size()
	return &v, out.moment.close(ctx, nil)
}

// smallSector is the sector size that every format and every hypervisor assumes.
const smallSector = 512

// sectorOf returns the sector size that the clients of a volume see. A GPT takes precedence, and the block size of a
// volume on CurveBS says nothing of its data.
func (g Gateway) sectorOf(ctx context.Context, m *moment) (int64, error) {
	if !g.hasLayers(ctx) {
		return image.SectorOf(ctx, m.data, smallSector)
	}
	return image.SectorOf(ctx, m.data, cmp.Or(m.of.Geometry.BlockSize, smallSector))
}

// exporting is a volume on its way into an image.
type exporting struct {
	Gateway
	ExportOptions
	moment *moment
	src    *image.Export
	sector int64
}

func (out exporting) write(ctx context.Context) error {
	if out.To == image.Stdin {
		if f, ok := out.Stdout.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
			return plain.UsageErrorf("stdout is a terminal: redirect it to a file or a program")
		}
		return out.toStream(ctx, out.Stdout)
	}
	if image.IsExport(out.To) {
		return out.toExport(ctx)
	}
	info, err := os.Stat(out.To)
	switch {
	case errors.Is(err, fs.ErrNotExist), err == nil && info.Mode().IsRegular():
		return out.toFile(ctx)
	case err != nil:
		return err
	case info.IsDir():
		return fmt.Errorf("%w: directory %s: name a file in it", backend.ErrExists, out.To)
	case info.Mode()&os.ModeType == os.ModeDevice:
		return out.toDevice(ctx)
	}
	f, err := image.OpenFile(ctx, out.To, os.O_WRONLY)
	if err != nil {
		return err
	}
	return errors.Join(out.toStream(ctx, f), f.Close())
}

// rawOnly refuses formats that need a file.
func (out exporting) rawOnly() error {
	if out.Format != image.Raw {
		return plain.UsageErrorf("--format %s: %s takes only a raw image: export to a file first", out.Format, out.To)
	}
	return nil
}

func (out exporting) toStream(ctx context.Context, w io.Writer) error {
	if err := out.rawOnly(); err != nil {
		return err
	}
	err := out.moment.read(ctx, func(ctx context.Context) error {
		return out.measured("export", out.src.Size(), func(o image.Options) error { return image.ToStream(ctx, w, out.src, o) })
	})
	if err != nil {
		return orCause(ctx, err)
	}
	return nil
}

func (out exporting) toFile(ctx context.Context) error {
	if err := image.CheckSectors(out.Format, out.sector); err != nil {
		return err
	}
	f, err := image.CreateFile(ctx, out.To, out.Format, out.src.Size(), out.Overwrite)
	if err != nil {
		return err
	}
	err = out.copyTo(ctx, f, true)
	if err == nil {
		err = f.Done(ctx, out.Overwrite)
	}
	return errors.Join(err, f.Abandon())
}

func (out exporting) toDevice(ctx context.Context) error {
	if err := out.mayOverwrite(); err != nil {
		return err
	}
	f, err := image.OpenFile(ctx, out.To, os.O_RDWR|os.O_EXCL) // not while it is mounted
	if err != nil {
		return err
	}
	defer f.Close()
	dst, err := image.NewFile(f)
	if err != nil {
		return err
	}
	if err := out.room(dst.Size()); err != nil {
		return err
	}
	if sector := image.SectorOfDevice(f); sector != out.sector {
		return fmt.Errorf("%w: the disk has sectors of %d bytes and %s has others, so its partitions would not be found there: to copy the bytes anyway, export to - and redirect that",
			backend.ErrInvalid, out.sector, out.To)
	}
	return out.copyTo(ctx, dst, false)
}

func (out exporting) toExport(ctx context.Context) error {
	if err := out.mayOverwrite(); err != nil {
		return err
	}
	target, err := client.ParseURI(out.To)
	if err != nil {
		return err
	}
	dst, err := image.OpenExport(ctx, target)
	if err != nil {
		return err
	}
	if err = out.room(dst.Size()); err == nil {
		err = out.copyTo(ctx, dst, false)
	}
	if err != nil {
		dst.Abandon()
		return err
	}
	return dst.Close(ctx)
}

func (out exporting) mayOverwrite() error {
	if !out.Overwrite {
		return fmt.Errorf("%w: %s: to write over it, give --overwrite", backend.ErrExists, out.To)
	}
	return out.rawOnly()
}

func (out exporting) room(size int64) error {
	if size < out.src.Size() {
		return fmt.Errorf("%w: %s has %d bytes, the volume %d: it does not fit", backend.ErrInvalid, out.To, size, out.src.Size())
	}
	return nil
}

func (out exporting) copyTo(ctx context.Context, dst image.Sink, blank bool) error {
	err := out.moment.read(ctx, func(ctx context.Context) error {
		return out.measured("export", out.src.Size(), func(o image.Options) error {
			o.Blank = blank
			return image.Copy(ctx, dst, out.src, o)
		})
	})
	if err == nil {
		return nil
	}
	err = orCause(ctx, err)
	if !blank {
		err = fmt.Errorf("%w: %s now has a part of the volume, and the rest of its old data", err, out.To)
	}
	return err
}
