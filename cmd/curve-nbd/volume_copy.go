package main

import (
	"context"
	"errors"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/nbd/image"
)

func volumeCopyCommand() *cli.Command {
	return &cli.Command{
		Name:      "copy",
		Aliases:   []string{"cp"},
		Usage:     "copy a volume, also between gateways",
		ArgsUsage: "NAME NEW-NAME",
		Description: `Copies a volume with its size, settings and data. Parts without data take no space in
the copy either. The copy gets its name when it is complete and on stable storage; one
that fails, or that you stop with Ctrl-C, leaves nothing behind.

   curve-nbd volume copy pg-data pg-data-test

To copy between a data directory and a cluster, run a gateway for each on this machine,
and name the control socket of the other one:

   curve-nbd serve --mds 10.0.0.1:6700 --control unix:/run/cluster/control.sock \
       --nbd-listen unix:/run/cluster/nbd.sock &
   curve-nbd volume copy pg-data pg-data --to unix:/run/cluster/control.sock     # into it
   curve-nbd volume copy pg-data pg-data --from unix:/run/cluster/control.sock   # back

A volume that is in use keeps changing, and the copy has only some of the changes. The
command warns you; unmount the volume first for a consistent copy.`,
		Flags: append([]cli.Flag{
			&cli.StringFlag{Name: "from", Usage: "copy from the gateway at `unix:PATH`", DefaultText: "that of --control"},
			&cli.StringFlag{Name: "to", Usage: "copy to the gateway at `unix:PATH`", DefaultText: "that of --control"},
			outputFlag(),
		}, clientFlags()...),
		BashComplete: completeVolumes,
		Action:       copyVolume,
	}
}

func copyVolume(ctx *cli.Context) error {
	args, err := cmdline.Arguments(ctx, "NAME", "NEW-NAME")
	if err != nil {
		return err
	}
	from, to := gatewayOf(ctx, "control"), gatewayOf(ctx, "control")
	if ctx.IsSet("from") {
		from = gatewayOf(ctx, "from")
	}
	if ctx.IsSet("to") {
		to = gatewayOf(ctx, "to")
	}
	working, stop := untilSignal(ctx)
	defer stop()
	src, v, err := openSource(working, ctx, from, args[0])
	if err != nil {
		return err
	}
	made, err := fillCopy(working, ctx, from, to, src, backend.VolumeSpec{Name: args[1], Size: src.Size(), Geometry: v.Geometry, QoS: v.QoS})
	if err != nil {
		src.Abandon()
		return err
	}
	return errors.Join(show(ctx, viewOf(made)), src.Close(working))
}

// fillCopy makes a volume like spec, as far as its store allows, with the data of src.
func fillCopy(working context.Context, ctx *cli.Context, from, to gatewayAt, src *image.Export, spec backend.VolumeSpec) (made backend.VolumeInfo, err error) {
	source, err := from.curveBS(working)
	if err != nil {
		return made, err
	}
	target, err := to.curveBS(working)
	if err != nil {
		return made, err
	}
	if err := adaptCopy(working, ctx, &spec, src, source != nil, target != nil); err != nil {
		return made, err
	}
	made, err = to.makeVolume(working, spec, target != nil, func(f *filling) error {
		return measured(ctx, "copy", src.Size(), func(o image.Options) error {
			o.Blank = true
			return image.Copy(working, f.data, src, o)
		})
	})
	if err == nil && target != nil {
		noteLarger(ctx, made, src.Size())
	}
	return made, err
}
