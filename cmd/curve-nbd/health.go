package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/daemon"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

func healthCommand() *cli.Command {
	return &cli.Command{
		Name:  "health",
		Usage: "tell by exit code whether a gateway is healthy",
		Description: `Exit code 0 means healthy, 6 that no gateway answers, and 7 degraded, for reasons that
are printed: the gateway starts or drains, the disk is full or read-only, the MDS is away,
a chunkserver works but is not reached from here, requests fail through no fault of their
clients, a request has waited for longer than --stall-after, or another gateway has taken
a volume over. How the servers of a cluster are, only 'cluster status' says.

   curve-nbd health
   curve-nbd health --stall-after 30s || alert`,
		Flags: append([]cli.Flag{
			&cli.DurationFlag{
				Name: "stall-after", Usage: "call a request that waits longer than `D` a stall",
				Value: daemon.DefaultStallAfter, EnvVars: cmdline.Env("stall-after"),
			},
			outputFlag(),
		}, clientFlags()...),
		Action: checkHealth,
	}
}

type healthView api.Health

func (h healthView) Table(t table.Writer) {
	t.AppendRow(table.Row{h.State})
	for _, r := range h.Reasons {
		t.AppendRow(table.Row{"  " + r})
	}
}

func checkHealth(ctx *cli.Context) error {
	if _, err := cmdline.Arguments(ctx); err != nil {
		return err
	}
	return withGateway(ctx, func(deadline context.Context, gw *control.Client) error {
		serving, err := gw.Serving(deadline)
		if err != nil {
			return err
		}
		s, err := gw.GetStatus(deadline, &controlpb.GetStatusRequest{})
		if err != nil {
			return err
		}
		health := api.HealthOf(api.StatusOf(s, nil), serving, ctx.Duration("stall-after"))
		if err := show(ctx, healthView(health)); err != nil {
			return err
		}
		if len(health.Reasons) > 0 {
			return fmt.Errorf("%w: %s", errDegraded, strings.Join(health.Reasons, "; "))
		}
		return nil
	})
}
