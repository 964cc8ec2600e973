package main

import (
	"errors"
	"os"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/nbd/image"
	"github.com/opencurve/curve-nbd/operate/admin"
)

const (
	formatFlag    = "format"
	overwriteFlag = "overwrite"
	sha256Flag    = "sha256"
)

const curveCopyHelp = `On CurveBS 1.2 and 1.5, the zeros of an image are written like data. For a user of CurveBS other
than root, a failure leaves the unfinished volume in the recycle bin.`

const oneMomentHelp = `The copy shows one moment, also of a volume in use: it reads a temporary snapshot. Where
none can be made, it fails with exit code 4 if a client writes meanwhile.`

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
   curve-nbd volume import disk.tar.xz vm3 --sha256 "$(cat disk.tar.xz.sha256)"
   curve-nbd volume import disk.raw vm3 --overwrite
   curve-nbd volume import nbd://10.0.0.9/old-disk pg-data --lazy

An image is a file, a block device, stdin (-), an NBD export or a URL of the web. Raw
images need only this program. All other formats (qcow2, vmdk, vhdx, vpc, which is VHD, vdi,
qed and parallels) need the package qemu-utils, and space below TMPDIR if they come from
stdin or the web, or are packed. Holes and zeros take no space in the volume.

The import unpacks gzip, xz, zstd and bzip2, and a tar, zip or ova archive with one disk.

On CurveBS, a volume without --size gets the next size that the cluster allows.
` + curveCopyHelp + `

The volume gets its name when it is complete; an import that fails, or that you stop with
Ctrl-C, leaves nothing behind. Exit code 5 means that the name is taken: --overwrite writes
to that volume instead, if nobody uses it, and fills the rest of it with zeros. It checks
the whole image first, and keeps a stream or a packed image below TMPDIR for that. While
it writes, and after an interruption, the volume is called NAME.partial-overwrite: repeat
the command to complete it.

Block devices and iSCSI units of the volume have sectors of 512 bytes, or of 4096 if the
image has a GPT for those or is such a device; --block-size sets the size. Limits such as --bps hold for the
import too.

An NBD export, a block device and a file named .raw or .iso are copied as they are. The
names .qcow2, .vmdk, .vhdx, .vhd, .vdi, .qed and .hds must fit the content. Only of other
sources, such as .img and stdin, do the first bytes tell the format. A guest can forge
those, so say --format raw for its disk.
Images that need other files (a backing file, a parent, external data) are refused, as they
could name any file that you may read. Damaged images are refused too.

Web pages, text, streams of other storage systems and raw images that are shorter than
their partition table are refused. So is a file that does not end with a whole sector,
unless it is a pipe or named as a disk image, and fills a new volume or all of an old one.
--format raw skips these checks, unpacks nothing, and copies the source as it is.

` + lazyHelp,
		Flags: slices.Concat([]cli.Flag{
			&cli.StringFlag{Name: formatFlag, Usage: "the image is `" + strings.Join(image.Formats(), "|") + "`", DefaultText: "by its name, or else its first bytes"},
			&cli.StringFlag{Name: sha256Flag, Usage: "refuse the source unless it has this `CHECKSUM`, before unpacking"},
			&cli.BoolFlag{Name: overwriteFlag, Usage: "write over what exists"},
			&cli.StringFlag{Name: "size", Aliases: []string{"s"}, Usage: "`SIZE` of the volume, if larger than the image", DefaultText: "the image's"},
			&cli.StringFlag{Name: "block-size", Usage: "logical block, 512 or 4096 `BYTES`", DefaultText: "what the image needs"},
		}, lazyFlags(), settingFlags(), resultFlags()),
		Action: importVolume,
	}
}

func importVolume(ctx *cli.Context) error {
	if ctx.IsSet(sha256Flag) && ctx.String(sha256Flag) == "" { // such as an unset variable of a script
		return plain.UsageErrorf("--sha256 is empty: give the checksum, or omit the flag")
	}
	spec, err := volumeSpec(ctx, ctx.Args().Get(1))
	if err != nil {
		return err
	}
	if asksForLazy(ctx) {
		return importLazily(ctx, spec)
	}
	// The heap is mostly buffers and a decompression window. By default, garbage could double it.
	defer debug.SetGCPercent(debug.SetGCPercent(5))
	working, stop := untilSignal(ctx)
	defer stop()
	v, err := admin.Import(working, gatewayOf(ctx, "control"), admin.ImportOptions{
		Source: ctx.Args().First(), Format: ctx.String(formatFlag), SHA256: ctx.String(sha256Flag),
		Volume: spec, Overwrite: ctx.Bool(overwriteFlag),
	})
	return showOrFail(ctx, viewOf(v), err)
}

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
raw. All formats but raw need the package qemu-utils. A disk with sectors of 4096 bytes
can only become raw, qcow2 or qed, since the others declare 512.

The file gets its name when it is complete and on stable storage; an export that fails, or
that you stop with Ctrl-C, leaves nothing behind. Exit code 5 means that the file exists:
--overwrite replaces it. Devices and NBD exports always need --overwrite.

` + oneMomentHelp,
		Flags: clientFlags(
			&cli.StringFlag{Name: formatFlag, Usage: "make a `" + strings.Join(image.Formats(), "|") + "` image", DefaultText: "by the file's name"},
			&cli.BoolFlag{Name: overwriteFlag, Usage: "write over what exists"},
		),
		BashComplete: completeVolumes,
		Action:       exportVolume,
	}
}

func exportVolume(ctx *cli.Context) error {
	working, stop := untilSignal(ctx)
	defer stop()
	v, err := admin.Export(working, gatewayOf(ctx, "control"), admin.ExportOptions{
		Volume: ctx.Args().First(), To: ctx.Args().Get(1), Stdout: os.Stdout, Format: ctx.String(formatFlag), Overwrite: ctx.Bool(overwriteFlag),
	})
	if v != nil && ctx.Args().Get(1) != image.Stdin {
		say(ctx, "exported %s, %s, to %s", plain.Name(v.Name), plain.Size(v.Size), ctx.Args().Get(1))
	}
	return err
}

func volumeCopyCommand() *cli.Command {
	return &cli.Command{
		Name:      "copy",
		Aliases:   []string{"cp"},
		Usage:     "copy a volume, also between gateways",
		ArgsUsage: "NAME NEW-NAME",
		Description: `Copies a volume with its size, settings, data and snapshots, and names what stays with
the source. Parts without data take no space in the copy either. The copy gets its name
when it is complete and on stable storage; one that fails, or that you stop with Ctrl-C,
leaves nothing behind.

` + curveCopyHelp + `

   curve-nbd volume copy pg-data pg-data-test

To copy between a data directory and a cluster, run a gateway for each on this machine,
and name the control socket of the other one:

   curve-nbd serve --mds 10.0.0.1:6700 --control unix:/run/cluster/control.sock \
       --nbd-listen unix:/run/cluster/nbd.sock &
   curve-nbd volume copy pg-data pg-data --to unix:/run/cluster/control.sock     # into it
   curve-nbd volume copy pg-data pg-data --from unix:/run/cluster/control.sock   # back

` + oneMomentHelp + `

` + lazyHelp,
		Flags: resultFlags(append(lazyFlags(), volumePoolFlag("that of the source, at the same gateway"),
			encryptFlag(), plaintextFlag("make a plain copy of an encrypted volume"),
			&cli.BoolFlag{Name: "no-snapshots", Usage: "copy only what the volume holds now"},
			&cli.StringFlag{Name: "from", Usage: "copy from the gateway at `unix:PATH`", DefaultText: "that of --control"},
			&cli.StringFlag{Name: "to", Usage: "copy to the gateway at `unix:PATH`", DefaultText: "that of --control"},
		)...),
		BashComplete: completeVolumes,
		Action:       copyVolume,
	}
}

func copyVolume(ctx *cli.Context) error {
	from, to := gatewayOf(ctx, "control"), gatewayOf(ctx, "control")
	if ctx.IsSet("from") {
		from = gatewayOf(ctx, "from")
	}
	if ctx.IsSet("to") {
		to = gatewayOf(ctx, "to")
	}
	pool, err := chosenPool(ctx, to)
	if err != nil {
		return err
	}
	o := admin.CopyOptions{Name: ctx.Args().First(), NewName: ctx.Args().Get(1), Pool: pool, NoSnapshots: ctx.Bool("no-snapshots"),
		Encrypt: ctx.Bool("encrypt"), Plaintext: ctx.Bool("plaintext")}
	if asksForLazy(ctx) {
		return copyLazily(ctx, from, to, o)
	}
	working, stop := untilSignal(ctx)
	defer stop()
	made, err := admin.Copy(working, from, to, o)
	if made == nil {
		return err
	}
	return errors.Join(show(ctx, viewOf(*made)), err)
}
