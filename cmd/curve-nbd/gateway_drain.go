package main

import (
	"context"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/operate/admin"
)

func gatewayDrainCommand() *cli.Command {
	return &cli.Command{
		Name:      "drain",
		Usage:     "move the iSCSI and NVMe units of a gateway to the others",
		ArgsUsage: "[GATEWAY]",
		Description: `Use it before maintenance. It returns when the gateway owns no unit. Its paths then still work,
but hosts prefer the others. It lasts until --undo, or until the gateway restarts.
GATEWAY is a host or an owner of gateway list. The default is the gateway of --control.

   curve-nbd gateway drain
   curve-nbd gateway drain n3 --undo`,
		Flags: clientFlags(&cli.BoolFlag{Name: "undo", Usage: "let the gateway own units again"}),
		Action: atGateway(func(ctx *cli.Context, deadline context.Context, gw *control.Client) error {
			request := &controlpb.DrainRequest{Name: []byte(ctx.Args().First()), Undo: ctx.Bool("undo")}
			had, err := gw.Paths().DrainGateway(deadline, request)
			if err != nil || request.Undo {
				return report(ctx, err, "the gateway accepts units again")
			}
			return report(ctx, admin.AwaitDrain(deadline, gw, request), "the gateway owns no unit now, and had %d", len(had.Units))
		}),
	}
}
