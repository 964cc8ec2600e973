package main

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/admin"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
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
	working, stop := untilSignal(ctx)
	defer stop()
	v, err := admin.Import(working, gatewayOf(ctx, "control"), admin.ImportOptions{
		Source: args[0], Format: ctx.String(formatFlag), Volume: spec, Overwrite: ctx.Bool(overwriteFlag),
	})
	if err != nil {
		return err
	}
	return show(ctx, viewOf(v))
}
