package main

import (
	"os"

	"github.com/urfave/cli/v2"
	"golang.org/x/term"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/top"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

func topCommand() *cli.Command {
	return &cli.Command{
		Name:  "top",
		Usage: "watch the load of volumes, gateways and chunkservers",
		Description: `Shows the longest queue first: that of a volume that is flooded, throttled or stalled.
Tab changes the list, left and right the column to sort by; r reverses, q quits.

   curve-nbd top`,
		Flags: clientFlags(),
		Action: func(ctx *cli.Context) error {
			out, ok := ctx.App.Writer.(*os.File)
			if !ok || !term.IsTerminal(int(out.Fd())) {
				return plain.UsageErrorf("this needs a terminal: in a script, use `curve-nbd iostat`")
			}
			return top.Run(ctx.Context, gatewayOf(ctx, "control"), out)
		},
	}
}
