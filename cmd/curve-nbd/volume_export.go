package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"github.com/urfave/cli/v2"
	"golang.org/x/term"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/nbd/image"
)

func volumeExportCommand() *cli.Command {
	return &cli.Command{
		Name:      "export",
		Usage:     "write a volume to a disk image",
		ArgsUsage: "NAME FILE|URI|-",
		Description: `Copies a volume to a file, a block device, an NBD export or stdout (-). Parts without
data become holes in the file.

   curve-nbd volume export pg-data pg-data.raw
   curve-nbd volume export vm1 vm1.qcow2
   curve-nbd volume export vm1 vm1.img --format vmdk
   curve-nbd volume export pg-data - | zstd > pg-data.raw.zst
   curve-nbd volume export pg-data nbd://10.0.0.9/spare --overwrite

The file's name tells the format (.qcow2, .vmdk, .vhdx, .vhd, .vdi); any other name means
raw. All formats but raw need the package qemu-utils.

The file gets its name when it is complete and on stable storage; an export that fails, or
that you stop with Ctrl-C, leaves nothing behind. Exit code 5 means that the file exists:
--overwrite replaces it. Devices and NBD exports always need --overwrite.

A volume that is in use keeps changing, and the copy has only some of the changes. The
command warns you; unmount the volume first for a consistent copy.`,
		Flags: append([]cli.Flag{
			&cli.StringFlag{Name: formatFlag, Usage: "make a `" + strings.Join(image.Formats(), "|") + "` image", DefaultText: "by the file's name"},
			&cli.BoolFlag{Name: overwriteFlag, Usage: "write over what exists"},
		}, clientFlags()...),
		BashComplete: completeVolumes,
		Action:       exportVolume,
	}
}

func exportVolume(ctx *cli.Context) error {
	args, err := cmdline.Arguments(ctx, "NAME", "FILE|URI|-")
	if err != nil {
		return err
	}
	out := exporting{ctx: ctx, where: args[1], format: ctx.String(formatFlag), overwrite: ctx.Bool(overwriteFlag)}
	if out.format == "" {
		out.format = image.FormatOfName(out.where)
	} else if err := image.KnownFormat(out.format); err != nil {
		return err
	}
	working, stop := untilSignal(ctx)
	defer stop()
	src, v, err := openSource(working, ctx, gatewayOf(ctx, "control"), args[0])
	if err != nil {
		return err
	}
	out.src = src
	if err := out.write(working); err != nil {
		src.Abandon()
		return err
	}
	if out.where != image.Stdin {
		fmt.Fprintf(ctx.App.ErrWriter, "exported %s, %s, to %s\n", plain.Name(v.Name), plain.Size(src.Size()), out.where)
	}
	return src.Close(working)
}

// openSource opens a volume that is to be copied, and warns if it is in use.
func openSource(working context.Context, ctx *cli.Context, gw gatewayAt, name string) (*image.Export, backend.VolumeInfo, error) {
	v, err := gw.idle(working, name)
	if errors.Is(err, backend.ErrBusy) {
		fmt.Fprintf(ctx.App.ErrWriter, "note: %s is in use: of what is written meanwhile the copy may lack some\n", plain.Name(v.Name))
	} else if err != nil {
		return nil, v, err
	}
	src, err := gw.open(working, v.Name)
	return src, v, err
}

// exporting is a volume on its way into an image.
type exporting struct {
	ctx       *cli.Context
	src       *image.Export
	where     string
	format    string
	overwrite bool
}

func (out exporting) write(ctx context.Context) error {
	if out.where == image.Stdin {
		if term.IsTerminal(int(os.Stdout.Fd())) {
			return usage.Errorf("stdout is a terminal: redirect it to a file or a program")
		}
		return out.toStream(ctx, os.Stdout)
	}
	if image.IsExport(out.where) {
		return out.toExport(ctx)
	}
	info, err := os.Stat(out.where)
	switch {
	case errors.Is(err, fs.ErrNotExist), err == nil && info.Mode().IsRegular():
		return out.toFile(ctx)
	case err != nil:
		return err
	case info.IsDir():
		return fmt.Errorf("%w: directory %s: name a file in it", backend.ErrExists, out.where)
	case info.Mode()&os.ModeType == os.ModeDevice:
		return out.toDevice(ctx)
	}
	f, err := image.OpenFile(ctx, out.where, os.O_WRONLY)
	if err != nil {
		return err
	}
	return errors.Join(out.toStream(ctx, f), f.Close())
}

// rawOnly refuses formats that need a file.
func (out exporting) rawOnly() error {
	if out.format != image.Raw {
		return usage.Errorf("--%s %s: %s takes only a raw image: export to a file first", formatFlag, out.format, out.where)
	}
	return nil
}

func (out exporting) toStream(ctx context.Context, f *os.File) error {
	if err := out.rawOnly(); err != nil {
		return err
	}
	err := measured(out.ctx, "export", out.src.Size(), func(o image.Options) error {
		return image.ToStream(ctx, f, out.src, o)
	})
	if err != nil {
		return orSignal(ctx, err)
	}
	return nil
}

func (out exporting) toFile(ctx context.Context) error {
	f, err := image.CreateFile(ctx, out.where, out.format, out.src.Size(), out.overwrite)
	if err != nil {
		return err
	}
	err = out.copyTo(ctx, f, true)
	if err == nil {
		err = f.Done(ctx, out.overwrite)
	}
	return errors.Join(err, f.Abandon())
}

func (out exporting) toDevice(ctx context.Context) error {
	if err := out.mayOverwrite(); err != nil {
		return err
	}
	f, err := image.OpenFile(ctx, out.where, os.O_RDWR|os.O_EXCL) // not while it is mounted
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
	return out.copyTo(ctx, dst, false)
}

func (out exporting) toExport(ctx context.Context) error {
	if err := out.mayOverwrite(); err != nil {
		return err
	}
	target, err := client.ParseURI(out.where)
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
	if !out.overwrite {
		return fmt.Errorf("%w: %s: to write over it, give --%s", backend.ErrExists, out.where, overwriteFlag)
	}
	return out.rawOnly()
}

func (out exporting) room(size int64) error {
	if size < out.src.Size() {
		return fmt.Errorf("%w: %s has %d bytes, the volume %d: it does not fit", backend.ErrInvalid, out.where, size, out.src.Size())
	}
	return nil
}

func (out exporting) copyTo(ctx context.Context, dst image.Sink, blank bool) error {
	err := measured(out.ctx, "export", out.src.Size(), func(o image.Options) error {
		o.Blank = blank
		return image.Copy(ctx, dst, out.src, o)
	})
	if err == nil {
		return nil
	}
	if err = orSignal(ctx, err); !blank {
		err = fmt.Errorf("%w: %s now has a part of the volume, and the rest of its old data", err, out.where)
	}
	return err
}
