package main

import (
	"errors"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/admin"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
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
	made, err := admin.Copy(working, from, to, args[0], args[1])
	if made == nil {
		return err
	}
	return errors.Join(show(ctx, viewOf(*made)), err)
}
