package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/roster"
	"github.com/opencurve/curve-nbd/pki"
)

func gatewayCommand() *cli.Command {
	return &cli.Command{
		Name:        "gateway",
		Usage:       "list and drain the gateways of a cluster",
		Description: "A gateway is run by curve-nbd serve.\n\n   curve-nbd gateway list",
		Subcommands: []*cli.Command{{
			Name:    "list",
			Aliases: []string{"ls"},
			Usage:   "list the gateways of a cluster, with their versions",
			Description: `A gateway is "down" after 15 s of silence, and "stopped" if it was shut down. It stays in the
list for a day.

   curve-nbd gateway list`,
			Flags: topologyFlags(outputFlag()),
			Action: atMDS(func(ctx *cli.Context, deadline context.Context, meta *remote.Meta) error {
				r, err := askRoster(ctx, deadline, meta)
				return showOrFail(ctx, gatewayList(r.gateways), err)
			}),
		}, gatewayDrainCommand(), {
			Name:      "forget",
			Usage:     "say that a gateway which is down is gone for good",
			ArgsUsage: "MACHINE",
			Description: `The gateways of that machine that are down are then listed as stopped, and are no problem
any more. One that runs again is listed again. Its volumes are free when their leases expire.

   curve-nbd gateway forget n3`,
			Flags: topologyFlags(),
			Action: atMDS(func(ctx *cli.Context, deadline context.Context, meta *remote.Meta) error {
				r, err := askRoster(ctx, deadline, meta)
				if err != nil {
					return err
				}
				forgotten, err := r.forget(deadline, ctx.Args().First())
				if err == nil && forgotten == 0 {
					err = fmt.Errorf("%w: no gateway on %q is down; `curve-nbd gateway list` shows them", backend.ErrNotFound, ctx.Args().First())
				}
				return err
			}),
		}},
	}
}

// gatewayRoster has the gateways that the MDS know.
type gatewayRoster struct {
	links    *pki.Links
	mds      []string
	gateways []roster.Gateway
}

func askRoster(ctx *cli.Context, deadline context.Context, meta *remote.Meta) (r gatewayRoster, err error) {
	if r.mds, err = admin.MDSAddresses(deadline, meta); err == nil {
		r.links, _ = commandLinks(ctx) // meta has used them
		r.gateways, err = roster.List(deadline, r.links, r.mds)
	}
	return r, err
}

// forget marks the gateways of a machine that are down as stopped, and counts them.
func (r gatewayRoster) forget(ctx context.Context, machine string) (n int, err error) {
	for _, g := range r.gateways {
		if g.State == roster.Down && slices.Contains([]string{g.Machine(), g.Host}, machine) && err == nil {
			n, err = n+1, roster.Forget(ctx, r.links, r.mds, g)
		}
	}
	return n, err
}

type gatewayList []roster.Gateway

func (list gatewayList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Host", "Address", "State", "Open volumes", "Version", render.Minor("Last seen"), render.Minor("Owner")})
	for _, g := range list {
		t.AppendRow(table.Row{plain.Name(g.Host), g.Address, g.State, g.OpenVolumes, plain.Name(g.Version), g.SeenAt, plain.Name(g.Owner)})
	}
}
