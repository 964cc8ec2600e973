package main

import (
	"cmp"
	"context"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

func volumeAdmitCommand() *cli.Command {
	return &cli.Command{
		Name:      "admit",
		Usage:     "let an NBD client or a host in that is refused as outdated",
		ArgsUsage: "VOLUME",
		Args:      true,
		Description: `A client is refused if it has written, has left without a disconnect or a logout, and its
volume was then written by another, rolled back or replaced. curve-nbd health names it. This
command has it count as a new client, at all gateways. First stop the guest or unmount the
file system that has used the volume there: what that has cached would damage the volume.

   curve-nbd volume admit pg-data --client vm1@10.0.0.9
   curve-nbd volume admit pg-data --client iqn.2004-10.com.ubuntu:01:host1`,
		Flags:        resultFlags(&cli.StringFlag{Name: clientFlag, Usage: "the `NAME` that health shows (required)"}),
		BashComplete: completeVolumes,
		Action: func(ctx *cli.Context) error {
			args, err := cmdline.Arguments(ctx, "VOLUME")
			err = cmp.Or(err, required(ctx, clientFlag))
			if err != nil {
				return err
			}
			return withGateway(ctx, func(deadline context.Context, gw *control.Client) (err error) {
				a := admission{Volume: args[0], Client: ctx.String(clientFlag)}
				a.WasOutdated, err = gw.Admit(deadline, a.Volume, a.Client)
				switch {
				case err != nil:
					return err
				case a.WasOutdated:
					say(ctx, "%s counts as a new client of %s now", plain.Name(a.Client), plain.Name(a.Volume))
				default:
					say(ctx, "%s is no outdated client of %s, so nothing was changed", plain.Name(a.Client), plain.Name(a.Volume))
				}
				return showToPrograms(ctx, a)
			})
		},
	}
}

type admission struct {
	Volume      string `json:"volume"`
	Client      string `json:"client"`
	WasOutdated bool   `json:"was_outdated"`
}

func (a admission) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Volume", "Client", "Was outdated"})
	t.AppendRow(table.Row{plain.Name(a.Volume), plain.Name(a.Client), a.WasOutdated})
}
