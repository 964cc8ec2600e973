package main

import (
	"context"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/admin"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/roster"
)

func gatewayCommand() *cli.Command {
	return &cli.Command{
		Name:        "gateway",
		Usage:       "look at the gateways of a cluster",
		Description: "A gateway is run by curve-nbd serve.\n\n   curve-nbd gateway list",
		Subcommands: []*cli.Command{{
			Name:    "list",
			Aliases: []string{"ls"},
			Usage:   "list the gateways of a cluster, with their versions",
			Description: `A gateway is "down" after 15 s of silence, and "stopped" if it was shut down. It stays in the
list for a day. Gateways of releases 1 and 2 are not listed; volume list shows them as owners.

   curve-nbd gateway list`,
			Flags: topologyFlags(outputFlag()),
			Action: atMDS(func(ctx *cli.Context, deadline context.Context, meta *remote.Meta) error {
				addresses, err := admin.MDSAddresses(deadline, meta)
				if err != nil {
					return err
				}
				links, _ := commandLinks(ctx) // meta has used them
				list, err := roster.List(deadline, links, addresses)
				return showOrFail(ctx, gatewayList(list), err)
			}),
		}},
	}
}

type gatewayList []roster.Gateway

func (list gatewayList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Host", "Address", "State", "Open volumes", "Version", render.Minor("Last seen"), render.Minor("Owner")})
	for _, g := range list {
		t.AppendRow(table.Row{plain.Name(g.Host), g.Address, g.State, g.OpenVolumes, plain.Name(g.Version), g.SeenAt, plain.Name(g.Owner)})
	}
}
