package main

import (
	"context"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/operate/admin"
)

func stopCommand() *cli.Command {
	return &cli.Command{
		Name:  "stop",
		Usage: "stop a gateway, such as one that runs in the background",
		Description: `Sends SIGTERM to the gateway on the control socket, and returns when it has finished its
requests, flushed and ended. Fails with exit code 4 while the gateway has block devices.

   curve-nbd stop
   curve-nbd stop --force   # its devices stay, and their IO waits for the next gateway`,
		Flags: clientFlags(
			&cli.BoolFlag{Name: "force", Aliases: []string{"f"}, Usage: "stop it even if it has block devices, or does not answer"},
			&cli.BoolFlag{Name: "missing-ok", Usage: "succeed when no gateway runs"},
		),
		Action: func(ctx *cli.Context) error {
			return admin.Stop(ctx.Context, gatewayOf(ctx, "control"), admin.StopOptions{Force: ctx.Bool("force"), MissingOK: ctx.Bool("missing-ok")})
		},
	}
}

// releaseDevicesCommand is for curve-nbd-shutdown.service, and for a gateway that is stopped by a shutdown.
func releaseDevicesCommand() *cli.Command {
	return &cli.Command{
		Name: "release-devices", Hidden: true,
		Usage: "during a shutdown, wait for the users of all devices, write their data back and disconnect them",
		Description: `It does nothing unless systemd is shutting the machine down.

   curve-nbd release-devices`,
		Flags: clientFlags(
			&cli.StringSliceFlag{Name: "only", Usage: "release only `/dev/nbdN`,..."},
			&cli.DurationFlag{Name: "within", Usage: "disconnect the devices after `D` at the latest"},
		),
		Action: func(ctx *cli.Context) error {
			limited, cancel := ctx.Context, func() {}
			if ctx.IsSet("within") {
				limited, cancel = context.WithTimeout(limited, ctx.Duration("within"))
			}
			defer cancel()
			return admin.Release(limited, gatewayOf(ctx, "control"), ctx.StringSlice("only"))
		},
	}
}
