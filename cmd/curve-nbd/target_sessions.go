package main

import (
	"context"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/admin"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
)

func targetSessionsCommand() *cli.Command {
	return &cli.Command{
		Name:      "sessions",
		Usage:     "list the initiators that are logged in",
		ArgsUsage: "[IQN]",
		Description: `Lists the initiators that are logged in at this gateway, to one target or to any: their
address, their CHAP user, since when, and how much they have read and written. When the
numbers of a busy initiator stand still, curve-nbd status shows what its volume waits for.

   curve-nbd target sessions
   curve-nbd target sessions iqn.2026-11.io.curve:vm1 -o json`,
		Flags:        append([]cli.Flag{outputFlag()}, clientFlags()...),
		BashComplete: completeTargets,
		Action: func(ctx *cli.Context) error {
			if ctx.NArg() > 1 {
				_, err := cmdline.Arguments(ctx, "IQN")
				return err
			}
			return withGateway(ctx, func(deadline context.Context, gw *control.Client) error {
				found, err := admin.Targets(deadline, gw, ctx.Args().First())
				if err != nil {
					return err
				}
				return show(ctx, sessionList(api.SessionsOf(found)))
			})
		},
	}
}

type sessionList []api.Session

func (list sessionList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Initiator", "Target", "From", "User", "Since", render.Minor("Reads"), "Read", render.Minor("Writes"), "Written"})
	list.rows(t)
}

func (list sessionList) rows(t table.Writer) {
	for _, s := range list {
		t.AppendRow(table.Row{s.Initiator, s.Target, s.Address, orDash(s.User), s.Since,
			s.Reads, plain.Size(int64(s.ReadBytes)), s.Writes, plain.Size(int64(s.WriteBytes))})
	}
}

// initiatorList is the same, for status: on a narrow terminal the names are enough.
type initiatorList sessionList

func (list initiatorList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Initiator", "Target", "From",
		render.Minor("User"), render.Minor("Since"), render.Minor("Reads"), render.Minor("Read"), render.Minor("Writes"), render.Minor("Written")})
	sessionList(list).rows(t)
}
