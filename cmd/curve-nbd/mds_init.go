package main

import (
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/daemon"
)

func mdsInitCommand() *cli.Command {
	return &cli.Command{
		Name:  "init",
		Usage: "found a cluster in an empty directory, without starting its first MDS",
		Description: `An MDS without --join founds a cluster in an empty directory, unless its --tls-dir has a note
that the directory has had metadata. This command founds one there all the same. It also lets
every MDS have --join with the addresses of all, as in the Helm chart.
If there is no certificate authority yet, start this MDS once without --join, which makes one.

   curve-nbd mds init --data-dir /var/lib/curve-mds
   curve-nbd mds --data-dir /var/lib/curve-mds --listen 10.0.0.1:6700 \
      --join 10.0.0.1:6700,10.0.0.2:6700,10.0.0.3:6700

Exit code 5 means that the directory has metadata already.`,
		Flags: []cli.Flag{&cli.StringFlag{Name: "data-dir", Usage: "keep the metadata in `DIR` (required)"}},
		Action: func(ctx *cli.Context) error {
			if _, err := cmdline.Arguments(ctx); err != nil {
				return err
			} else if err := required(ctx, "data-dir"); err != nil {
				return err
			}
			return daemon.FoundCluster(ctx.String("data-dir"))
		},
	}
}
