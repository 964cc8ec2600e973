package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/nbd/image"
)

const (
	formatFlag    = "format"
	overwriteFlag = "overwrite"
)

func volumeImportCommand() *cli.Command {
	return &cli.Command{
		Name:      "import",
		Usage:     "create a volume from a disk image",
		ArgsUsage: "FILE|URI|- NAME",
		Description: `Creates a volume as large as the image and copies the image into it. When the command
succeeds, all data is on stable storage.

   curve-nbd volume import debian-12-generic-amd64.qcow2 vm1 --size 20G
   curve-nbd volume import https://example.org/images/disk.raw vm2
   curve-nbd volume import nbd://10.0.0.9/old-disk pg-data --iops 5000
   curve-nbd volume import /dev/vg0/pg pg-data
   xz -dc disk.raw.xz | curve-nbd volume import - vm3
   curve-nbd volume import disk.raw vm3 --overwrite

An image is a file, a block device, stdin (-), an NBD export or a URL of the web. Raw
images need only this program. All other formats (qcow2, vmdk, vhdx, vpc, which is VHD, vdi,
qed and parallels) need the package qemu-utils, and space below TMPDIR if they come from
stdin or the web. Holes and zeros take no space in the volume.

On CurveBS, a volume without --size gets the next size that the cluster allows.

The volume gets its name when it is complete; an import that fails, or that you stop with
Ctrl-C, leaves nothing behind. Exit code 5 means that the name is taken: --overwrite writes
to that volume instead, if nobody uses it, and fills the rest of it with zeros.

Block devices and iSCSI units of the volume have sectors of 512 bytes, or of 4096 if the
image has a GPT for those; --block-size sets the size. Limits such as --bps hold for the
import too.

The first bytes tell the format. Whoever could write to a raw image, such as the user of a
virtual machine, can make it look like another format: say --format raw for such an image.
Images that need other files (a backing file, a parent, external data) are refused, as they
could name any file that you may read. Damaged images are refused too.

Without --format raw, archives, web pages and text are refused, and --overwrite also refuses
a raw image whose size is neither whole sectors nor that of the volume.`,
		Flags: slices.Concat([]cli.Flag{
			&cli.StringFlag{Name: formatFlag, Usage: "the image is `" + strings.Join(image.Formats(), "|") + "`", DefaultText: "by its first bytes"},
			&cli.BoolFlag{Name: overwriteFlag, Usage: "write over what exists"},
			&cli.StringFlag{Name: "size", Aliases: []string{"s"}, Usage: "`SIZE` of the volume, if larger than the image", DefaultText: "the image's"},
			&cli.StringFlag{Name: "block-size", Usage: "logical block, 512 or 4096 `BYTES`", DefaultText: "what the image needs"},
		}, settingFlags(), []cli.Flag{outputFlag()}, clientFlags()),
		Action: importVolume,
	}
}

func importVolume(ctx *cli.Context) error {
	args, err := cmdline.Arguments(ctx, "FILE|URI|-", "NAME")
	if err != nil {
		return err
	}
	spec, err := volumeSpec(ctx, args[1])
	if err != nil {
		return err
	}
	gw := gatewayOf(ctx, "control")
	working, stop := untilSignal(ctx)
	defer stop()
	if ctx.Bool(overwriteFlag) {
		if spec != (backend.VolumeSpec{Name: spec.Name}) {
			return usage.Errorf("--%s leaves a volume its size and settings: `volume resize` can make it larger", overwriteFlag)
		}
	} else if err := gw.clearName(working, spec.Name); err != nil { // before anything is fetched
		return err
	}
	img, err := image.Open(working, args[0], ctx.String(formatFlag))
	if err != nil {
		return orSignal(working, err)
	}
	defer func() { _ = img.Close(context.WithoutCancel(working)) }() // it was only read
	in := importing{ctx: ctx, gatewayAt: gw, img: img}
	if img.MustFetch() {
		if err := measured(ctx, "fetch", img.Size(), func(o image.Options) error { return img.Fetch(working, o) }); err != nil {
			return orSignal(working, err)
		}
	}
	if img.Size() == 0 { // most likely what should have made it has failed
		return fmt.Errorf("%w: the image is empty", backend.ErrInvalid)
	}
	var v backend.VolumeInfo
	if ctx.Bool(overwriteFlag) {
		v, err = in.overwrite(working, spec.Name)
	} else {
		v, err = in.create(working, spec)
	}
	if err != nil {
		return err
	}
	return show(ctx, viewOf(v))
}

// importing is an image on its way into a volume.
type importing struct {
	gatewayAt
	ctx *cli.Context
	img *image.Image
}

func (in importing) create(ctx context.Context, spec backend.VolumeSpec) (v backend.VolumeInfo, err error) {
	curveBS, err := in.curveBS(ctx)
	if err != nil {
		return v, err
	}
	size, roundsUp := in.img.Size(), curveBS != nil && spec.Size == 0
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
	grows := spec.Size < 0
	if grows { // with the data
		spec.Size = 1
	}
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
	if noteBlockSize(in.ctx, v, spec.Geometry.BlockSize); roundsUp {
		noteLarger(in.ctx, v, size)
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
	err = measured(in.ctx, "import", in.img.Size(), func(o image.Options) error {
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
		return v, fmt.Errorf("%w: %s now has a part of the image, and the rest of its old data", orSignal(ctx, err), v.Name)
	}
	return v, dst.Close(ctx)
}

// checkWholeSectors protects the data of v from a file that is taken for raw only because its
// format is unknown. Disks have whole sectors, and few other files do.
func (in importing) checkWholeSectors(v backend.VolumeInfo) error {
	const sector = 512
	size := in.img.Size()
	if in.img.Format != image.Raw || in.ctx.IsSet(formatFlag) || image.IsExport(in.ctx.Args().First()) || size < 0 || size%sector == 0 || size == v.Size {
		return nil
	}
	return fmt.Errorf("%w: its %d bytes are no whole sectors, so it is probably no disk image, or cut short; %s is unchanged: to write it anyway, say --format raw",
		backend.ErrInvalid, size, v.Name)
}

// idle returns a volume that nobody uses. ErrBusy if somebody has it open for longer than
// a gateway takes to close it.
func (g gatewayAt) idle(ctx context.Context, name string) (backend.VolumeInfo, error) {
	return g.whenClosed(ctx, idleLimit, func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		v, err := gw.Volume(deadline, name)
		if err == nil && v.Owner != "" {
			err = fmt.Errorf("%w: it is open by %s; if that gateway was killed, try again when its lease has expired (10 s by default, 50 s on CurveBS)", backend.ErrBusy, v.Owner)
		}
		return v, err
	})
}
