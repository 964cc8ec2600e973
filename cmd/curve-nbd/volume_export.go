package main

import (
	"fmt"
	"os"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/admin"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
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
	working, stop := untilSignal(ctx)
	defer stop()
	v, err := admin.Export(working, gatewayOf(ctx, "control"), admin.ExportOptions{
		Volume: args[0], To: args[1], Stdout: os.Stdout, Format: ctx.String(formatFlag), Overwrite: ctx.Bool(overwriteFlag),
	})
	if v != nil && args[1] != image.Stdin {
		fmt.Fprintf(ctx.App.ErrWriter, "exported %s, %s, to %s\n", plain.Name(v.Name), plain.Size(v.Size), args[1])
	}
	return err
}
