package admin

import (
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/usage"
	"github.com/opencurve/curve-nbd/nbd/image"
)

// ImportOptions says what Import copies, and to where.
type ImportOptions struct {
	// Source is a file, a block device, an NBD URI, a URL, or image.Stdin.
	Source string
	// Format is one of image.Formats; "" goes by the first bytes.
	Format string
	// SHA256, if not "", is the checksum that the source must have.
	SHA256 string
	// Volume needs a name. A size or block size of 0 is taken from the image.
	Volume backend.VolumeSpec
	// Overwrite writes to a volume that exists. Volume then has only a name.
	Overwrite bool
}

// Import copies a disk image to a volume. A new volume gets its name when all data is durable.
func Import(ctx context.Context, g Gateway, o ImportOptions) (v backend.VolumeInfo, err error) {
	expected := image.OpenOptions{Format: o.Format, SHA256: o.SHA256, MaxSize: o.Volume.Size}
	if o.Overwrite {
		if o.Volume != (backend.VolumeSpec{Name: o.Volume.Name}) {
			return v, usage.Errorf("--overwrite leaves a volume its size and settings: `volume resize` can make it larger, and `volume move` changes its pool")
		}
		if v, err = g.idle(ctx, o.Volume.Name); err != nil {
			return v, err
		}
		expected.MaxSize = v.Size
	} else if err := g.clearName(ctx, o.Volume.Name); err != nil { // before anything is fetched
		return v, err
	}
	img, err := image.OpenWith(ctx, o.Source, expected)
	if err != nil {
		return v, orCause(ctx, err)
	}
	defer func() { _ = img.Close(context.WithoutCancel(ctx)) }() // it was only read
	if img.MustFetch() {
		if err := g.measured("fetch", img.Size(), func(o image.Options) error { return img.Fetch(ctx, o) }); err != nil {
			return v, orCause(ctx, err)
		}
	}
	if o.Overwrite && img.MinSize() <= v.Size { // overwrite refuses a larger one
		if err := g.measured("check", img.Size(), func(o image.Options) error { return img.Verify(ctx, o) }); err != nil {
			return v, fmt.Errorf("%w; %s is unchanged", orCause(ctx, err), v.Name)
		}
	}
	if img.Size() == 0 { // most likely what should have made it has failed
		return v, fmt.Errorf("%w: the image is empty", backend.ErrInvalid)
	}
	in := importing{g, o, img}
	if o.Overwrite {
		return in.overwrite(ctx, o.Volume.Name)
	}
	return in.create(ctx, o.Volume)
}

// importing is an image on its way into a volume.
type importing struct {
	Gateway
	ImportOptions
	img *image.Image
}

func (in importing) create(ctx context.Context, spec backend.VolumeSpec) (v backend.VolumeInfo, err error) {
	curveBS, err := Call(ctx, in.Gateway, CurveBSOf)
	if err != nil {
		return v, err
	}
	size, roundsUp := in.img.MinSize(), curveBS != nil && spec.Size == 0
	if spec.Size == 0 {
		spec.Size = size
	} else if err := room(spec.Size)(ctx, size); err != nil {
		return v, fmt.Errorf("--size: %w", err)
	}
	if spec.Geometry.BlockSize == 0 {
		if spec.Geometry.BlockSize, err = in.img.BlockSize(ctx); err != nil {
			return v, err
		}
	}
	grows := in.Volume.Size == 0 // with the data
	spec.Size = max(spec.Size, 1)
	v, err = in.makeVolume(ctx, spec, roundsUp, func(f *filling) (err error) {
		grow := f.grow
		if !grows {
			grow = room(spec.Size)
		}
		if size, err = in.copy(ctx, f.data, !curveBS.GetDirtyHoles(), grow); err != nil {
			return err
		}
		return f.zeroLastChunks(ctx, curveBS, size)
	})
	if err != nil {
		return v, err
	}
	if in.noteBlockSize(v, in.Volume.Geometry.BlockSize); roundsUp {
		in.noteLarger(curveBS, v, size)
	}
	return v, nil
}

// room checks that the image fits, for a volume whose size is given.
func room(volume int64) func(context.Context, int64) error {
	return func(_ context.Context, size int64) error {
		if size > volume {
			return fmt.Errorf("%w: the image has %d bytes or more, the volume %d", backend.ErrInvalid, size, volume)
		}
		return nil
	}
}

func (in importing) copy(ctx context.Context, dst *image.Export, blank bool, grow func(context.Context, int64) error) (size int64, err error) {
	err = in.measured("import", in.img.Size(), func(o image.Options) error {
		o.Blank = blank
		size, err = in.img.CopyTo(ctx, dst, o, grow)
		return err
	})
	return size, err
}

// overwrite writes the image to a volume that exists, and zeros to the rest of it.
func (in importing) overwrite(ctx context.Context, name string) (backend.VolumeInfo, error) {
	v, err := in.idle(ctx, name)
	if err != nil {
		return v, err
	}
	if err := in.checkWholeSectors(v); err != nil {
		return v, err
	}
	dst, err := in.open(ctx, v.Name)
	if err != nil {
		return v, err
	}
	fits := room(v.Size)
	if err := fits(ctx, in.img.Size()); err != nil {
		return v, errors.Join(fmt.Errorf("%w: `volume resize` makes it larger", err), dst.Close(ctx))
	}
	size, err := in.copy(ctx, dst, false, fits)
	if err == nil {
		if err = dst.ZeroAt(ctx, size, v.Size-size); err == nil {
			err = dst.Flush(ctx)
		}
	}
	if err != nil {
		dst.Abandon()
		return v, fmt.Errorf("%w: %s now has a part of the image, and the rest of its old data", orCause(ctx, err), v.Name)
	}
	return v, dst.Close(ctx)
}

// checkWholeSectors protects the data of v from a file that is taken for raw only because its
// format is unknown. Disks have whole sectors, and few other files do.
func (in importing) checkWholeSectors(v backend.VolumeInfo) error {
	const sector = 512
	size := in.img.Size()
	if in.img.Format != image.Raw || in.Format != "" || image.IsExport(in.Source) || size < 0 || size%sector == 0 || size == v.Size {
		return nil
	}
	return fmt.Errorf("%w: its %d bytes are no whole sectors, so it is probably no disk image, or cut short; %s is unchanged: to write it anyway, unpack it if it is packed, and say --format raw",
		backend.ErrInvalid, size, v.Name)
}
