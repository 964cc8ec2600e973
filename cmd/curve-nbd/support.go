package main

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/support"
)

func supportCommand() *cli.Command {
	return &cli.Command{
		Name:      "support",
		Usage:     "write an archive for a bug report",
		ArgsUsage: "[FILE]",
		Description: `Writes versions, status, settings, metrics, events, logs and goroutines to a new
tar.gz, and prints its name. It has names and addresses, but no secret and no data
of a volume. What could not be collected is listed in missing.txt.

   curve-nbd support
   curve-nbd support report.tar.gz`,
		Flags: topologyFlags(controlFlag("ask the gateway at `unix:PATH`"), controlTimeoutFlag()),
		Action: func(ctx *cli.Context) error {
			path := cmp.Or(ctx.Args().First(), "curve-nbd-support-"+time.Now().UTC().Format("20060102-150405")+".tar.gz")
			running, stop := untilSignal(ctx)
			defer stop()
			cluster, err := askStatus(ctx)
			if err != nil && !errors.Is(err, backend.ErrNotFound) {
				say(ctx, "not collected: servers/: %s", plain.Lines(err.Error()))
			}
			links, _ := commandLinks(ctx) // without links, askStatus has found no server
			missing, err := support.Write(running, path, support.Sources{
				Gateway: gatewayOf(ctx, "control"), Version: buildVersion(), Config: ctx.String("config"), Playground: ctx.String("dir"),
				Cluster: cluster, Links: links, Keys: cmdline.Keys(ctx.App),
			})
			if err != nil {
				return err
			}
			for _, line := range missing {
				say(ctx, "not collected: %s", line)
			}
			_, err = fmt.Fprintln(ctx.App.Writer, plain.Name(path))
			return err
		},
	}
}
