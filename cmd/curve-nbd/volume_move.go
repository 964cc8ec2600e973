package main

import (
	"context"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/gateway/volumetask"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
)

// volumePoolFlag names the pool of a new volume.
func volumePoolFlag(byDefault string) cli.Flag {
	return &cli.StringFlag{Name: "pool", Usage: "keep the volume on the disks of `POOL`", DefaultText: byDefault}
}

// chosenPool returns the value of --pool, after a gateway has confirmed that it can make a volume there.
func chosenPool(ctx *cli.Context, at admin.Gateway) (string, error) {
	if !ctx.IsSet("pool") {
		return "", nil
	}
	pool, err := parsePool(ctx.String("pool"))
	if err != nil {
		return "", err
	}
	return admin.Call(ctx.Context, at, func(deadline context.Context, gw *control.Client) (string, error) {
		return pool, gw.CheckPool(deadline, pool)
	})
}

func volumeMoveCommand() *cli.Command {
	return &cli.Command{
		Name:      "move",
		Usage:     "take a volume to another pool, while clients use it",
		ArgsUsage: "NAME",
		Description: `The volume keeps its name, its ID and its snapshots, and its clones go on reading from
it. The move is a task, and goes on after Ctrl-C or a crash. If it is cancelled or fails,
the volume stays in its pool.

   curve-nbd volume move pg-data --pool bulk
   curve-nbd volume move pg-data --pool default --detach`,
		Flags:        taskFlags(&cli.StringFlag{Name: "pool", Usage: "move it to the disks of `POOL`"}),
		BashComplete: completeVolumes,
		Action: func(ctx *cli.Context) error {
			if !ctx.IsSet("pool") {
				return plain.UsageErrorf("missing flag --pool: say to which pool the volume moves; `volume rename` changes its name")
			}
			pool, err := parsePool(ctx.String("pool"))
			if err != nil {
				return err
			}
			return runTask(ctx, new(moved), func(deadline context.Context, gw *control.Client) (*controlpb.Task, error) {
				return gw.Layers().StartMove(deadline, &controlpb.StartMoveRequest{Name: ctx.Args().First(), Pool: pool})
			})
		},
	}
}

type moved volumetask.Moved

func (m moved) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Volume", "Pool"})
	t.AppendRow(table.Row{m.Volume, m.Pool})
}
