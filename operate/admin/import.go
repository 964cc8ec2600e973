package admin

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/nbd/image"
)

// ImportOptions says what Import copies, and to where.
type ImportOptions struct {
	// Source is a file, a block device, an NBD URI, a URL, or image.Stdin.
	Source string
	// Format is one of image.Formats; "" goes by the name, and else by the first bytes.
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
	if _, err := control.SocketPath(g.Address); err != nil { // The data needs a socket, so do not create the volume.
		return v, err
	}
	expected := image.OpenOptions{Format: o.Format, SHA256: o.SHA256, MaxSize: o.Volume.Size}
	if o.Overwrite {
		if o.Volume != (backend.VolumeSpec{Name: o.Volume.Name}) {
			return v, plain.UsageErrorf("--overwrite leaves a volume its size and settings: `volume resize` can make it larger, and `volume move` changes its pool")
		}
		if v, err = g.toOverwrite(ctx, o.Volume.Name); err != nil {
			return v, err
		}
		expected.MaxSize = v.Size
	} else if err := g.clearName(ctx, o.Volume.Name); err != nil { // before anything is fetched
		return v, err
	}
	img, err := image.Open(ctx, o.Source, expected)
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
	if img.Size() == 0 { // most likely the program that should have produced it has failed
		return v, fmt.Errorf("%w: the image is empty", backend.ErrInvalid)
	}
	curveBS, err := Call(ctx, g, CurveBSOf)
	if err != nil {
		return v, err
	}
	in := importing{g, o, img, curveBS}
	if o.Overwrite {
		return in.overwrite(ctx, v.Name)
	}
	return in.create(ctx, o.Volume)
}

// toOverwrite looks up the volume that an import is to write over.
func (g Gateway) toOverwrite(ctx context.Context, name string) (v backend.VolumeInfo, err error) {
	if name, err = PresentName(ctx, g, name); err != nil {
		return v, err
	}
	v, err = g.idle(ctx, name)
	if err == nil && (v.State == backend.VolumeSnapshot || v.State == backend.VolumeSecondary) {
		err = fmt.Errorf("%s is a %s, and so %w: import into a new volume", v.Name, v.State, backend.ErrReadOnly)
	}
	return v, err
}

// importing is an image on its way into a volume.
type importing struct {
	Gateway
	ImportOptions
	img *image.Image
	// curveBS is nil on other backends.
	curveBS *controlpb.CurveBS
}

func (in importing) create(ctx context.Context, spec backend.VolumeSpec) (v backend.VolumeInfo, err error) {
	size, roundsUp := in.img.MinSize(), in.curveBS != nil && spec.Size == 0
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
		size, err = in.copy(ctx, f.data, true, grow)
		return err
	})
	if err != nil {
		return v, err
	}
	in.noteBlockSize(v, in.Volume.Geometry.BlockSize)
	if roundsUp {
		in.noteLarger(v, size)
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
		o.Chunks = in.curveBS.GetDirtyHoles()
		o.Blank = blank && !o.Chunks
		size, err = in.img.CopyTo(ctx, dst, o, grow)
		return err
	})
	return size, err
}

// overwrite writes the image to a volume that exists, and zeros to the rest of it. Meanwhile the volume has a name that
// says so, and it keeps that name if anything interrupts the work.
func (in importing) overwrite(ctx context.Context, name string) (backend.VolumeInfo, error) {
	v, err := in.idle(ctx, name)
	if err != nil {
		return v, err
	}
	if err := in.checkWholeSectors(v); err != nil {
		return v, err
	}
	if err := room(v.Size)(ctx, in.img.Size()); err != nil {
		return v, fmt.Errorf("%w: `volume resize` makes it larger", err)
	}
	name, wasPartial := strings.CutSuffix(v.Name, backend.HalfOverwritten)
	partial := name + backend.HalfOverwritten
	if !wasPartial {
		if _, err := in.renameIdle(ctx, name, partial); err != nil {
			return v, fmt.Errorf("%s is unchanged, because it cannot be called %s while it is overwritten: %w", name, partial, err)
		}
	}
	touched, err := in.writeOver(ctx, partial)
	if err != nil && (touched || wasPartial) {
		return v, fmt.Errorf("%w: %s now has a part of the image and the rest of its old data, and is called %s: repeat the command", orCause(ctx, err), name, partial)
	}
	// The volume is consistent, with the new data or the old, so a signal must not interrupt the rename.
	v, renamed := in.RenameWhenClosed(context.WithoutCancel(ctx), partial, name)
	if renamed != nil {
		renamed = fmt.Errorf("the volume is whole, but still called %s: give it its name with `volume rename`: %w", partial, renamed)
	}
	return v, errors.Join(err, renamed)
}

// renameIdle is not interrupted by a signal, so that its outcome is known.
func (g Gateway) renameIdle(ctx context.Context, name, newName string) (backend.VolumeInfo, error) {
	return g.whenClosed(context.WithoutCancel(ctx), idleLimit, func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		return gw.RenameVolume(deadline, name, newName)
	})
}

// writeOver says whether it may have changed the volume.
func (in importing) writeOver(ctx context.Context, name string) (touched bool, _ error) {
	dst, err := in.open(ctx, name)
	if err != nil {
		return false, err
	}
	if dst.ReadOnly() {
		return false, errors.Join(fmt.Errorf("the gateway is %w", backend.ErrReadOnly), dst.Close(ctx))
	}
	size, err := in.copy(ctx, dst, false, room(dst.Size()))
	if err == nil {
		err = in.zeroRest(ctx, dst, size)
	}
	if err == nil {
		err = dst.Flush(ctx)
	}
	if err != nil {
		dst.Abandon()
		return true, err
	}
	return true, dst.Close(context.WithoutCancel(ctx))
}

// zeroRest zeroes a volume from an offset on. Where zeroing would fill the holes, it leaves them as a new volume has them.
func (in importing) zeroRest(ctx context.Context, dst *image.Export, off int64) error {
	if !in.curveBS.GetDirtyHoles() {
		return dst.ZeroAt(ctx, off, dst.Size()-off)
	}
	for off < dst.Size() {
		length, hole, err := dst.Extent(ctx, off)
		if err == nil && !hole {
			err = dst.ZeroAt(ctx, off, length)
		}
		if err != nil {
			return err
		}
		off += length
	}
	return nil
}

// PresentName returns the name under which an interrupted overwrite has left a volume, and otherwise name. It fails only
// if the gateway or its MDS does not answer.
func PresentName(ctx context.Context, g Gateway, name string) (string, error) {
	err := g.Ask(ctx, func(deadline context.Context, gw *control.Client) error {
		if _, err := gw.Volume(deadline, name); !errors.Is(err, backend.ErrNotFound) {
			return err
		}
		v, err := gw.Volume(deadline, name+backend.HalfOverwritten)
		if err == nil {
			name = v.Name
			g.Notes.add("note: an unfinished `volume import --overwrite` has left the volume half written, as %s", plain.Name(name))
		}
		return err
	})
	if isUnreachable(err) {
		return name, err
	}
	return name, nil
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
