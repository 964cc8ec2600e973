package main

import (
	"slices"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
)

func volumeCreateCommand() *cli.Command {
	return &cli.Command{
		Name:      "create",
		Usage:     "create an empty volume",
		ArgsUsage: "NAME [SIZE]",
		Description: `Creates a volume of --size bytes. Sizes are 512M, 10G, 10GiB, 1.5T or bytes;
units are powers of 1024 (10G is 10 GiB).

--block-size is the sector size of block devices (/dev/nbdN) and iSCSI units that show
the volume; NBD clients may use any offset and length. A partition table fits one sector
size only: disk images, boot loaders and most initiators expect 512.

   curve-nbd volume create pg-data --size 10G
   curve-nbd volume create vault --size 1T --encrypt
   curve-nbd volume create lake 10T --block-size 4096
   curve-nbd volume create logs --size 1T --stripe-unit 64K --stripe-count 4
   curve-nbd volume create noisy --size 100G --iops 5000 --bps 200M`,
		Flags: slices.Concat([]cli.Flag{
			&cli.StringFlag{Name: "size", Aliases: []string{"s"}, Usage: "`SIZE` of the volume, in place of the argument"},
			&cli.StringFlag{Name: "block-size", Usage: "logical block of `512|4096` bytes", DefaultText: "512"},
		}, settingFlags(), resultFlags()),
		Action: createVolume,
	}
}

// settingFlags are the settings of a new volume besides its size and block size.
func settingFlags() []cli.Flag {
	return []cli.Flag{
		volumePoolFlag(backend.DefaultPool),
		encryptFlag(),
		&cli.StringFlag{Name: "chunk-size", Usage: "`SIZE` of a chunk, the unit of placement", DefaultText: "16M"},
		&cli.StringFlag{Name: "segment-size", Usage: "`SIZE` of a segment, the unit of allocation", DefaultText: "1G"},
		&cli.StringFlag{Name: "stripe-unit", Usage: "write `SIZE` to one chunk, then go on to the next; needs --stripe-count"},
		&cli.Int64Flag{Name: "stripe-count", Usage: "spread neighbouring data over `N` chunks", DefaultText: "1"},
		&cli.Int64Flag{Name: "iops", Usage: "at most `N` requests a second", DefaultText: "no limit"},
		&cli.Int64Flag{Name: "iops-burst", Usage: "allow `N` requests at once after a pause", DefaultText: "one second's worth"},
		&cli.StringFlag{Name: "bps", Usage: "at most `SIZE` a second", DefaultText: "no limit"},
		&cli.StringFlag{Name: "bps-burst", Usage: "allow `SIZE` at once after a pause", DefaultText: "one second's worth"},
	}
}

func createVolume(ctx *cli.Context) error {
	if size := ctx.Args().Get(1); ctx.NArg() > 1 {
		if ctx.IsSet("size") {
			return plain.UsageErrorf("unexpected argument %q: give the size once", size)
		}
		doubtSize(ctx, size)
		if err := ctx.Set("size", size); err != nil {
			return err
		}
	}
	if !ctx.IsSet("size") {
		return plain.UsageErrorf("missing flag --size: say how large the volume is, as in --size 10G")
	}
	spec, err := volumeSpec(ctx, ctx.Args().First())
	if err != nil {
		return err
	}
	v, err := admin.Create(ctx.Context, gatewayOf(ctx, "control"), spec)
	if err == nil {
		defer noteOvercommit(ctx, v.Pool)
	}
	return showOrFail(ctx, viewOf(v), err)
}

// doubtSize warns of an argument that seems to lack its unit.
func doubtSize(ctx *cli.Context, text string) {
	if doubt := plain.SizeDoubt(text); doubt != "" {
		say(ctx, "warning: the size %q %s", text, doubt)
	}
}

// volumeSpec reads the flags of a new volume. Whether the sizes go together, the gateway
// checks.
func volumeSpec(ctx *cli.Context, name string) (spec backend.VolumeSpec, err error) {
	spec.Name, spec.Encrypt = name, ctx.Bool("encrypt")
	size := func(flag string) (n int64) {
		if err == nil && ctx.IsSet(flag) {
			n, err = plain.ParseSize("--"+flag, ctx.String(flag))
		}
		return n
	}
	count := func(flag string) int64 {
		n := ctx.Int64(flag)
		if err == nil && ctx.IsSet(flag) && n <= 0 {
			err = plain.UsageErrorf("--%s %d: give a number above zero", flag, n)
		}
		return n
	}
	g, q := &spec.Geometry, &spec.QoS
	spec.Size, g.BlockSize, g.ChunkSize, g.SegmentSize = size("size"), size("block-size"), size("chunk-size"), size("segment-size")
	g.StripeUnit, q.BPS, q.BPSBurst = size("stripe-unit"), size("bps"), size("bps-burst")
	g.StripeCount, q.IOPS, q.IOPSBurst = count("stripe-count"), count("iops"), count("iops-burst")
	if err == nil {
		spec.Pool, err = chosenPool(ctx, gatewayOf(ctx, "control"))
	}
	return spec, err
}
