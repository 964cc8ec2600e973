package main

import (
	"context"
	"fmt"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

func volumeDisconnectCommand() *cli.Command {
	return &cli.Command{
		Name:      "disconnect",
		Usage:     "disconnect the NBD clients of a volume",
		ArgsUsage: "NAME",
		Description: `Closes the connections of all NBD clients of a volume, or of one, and returns when they
no longer have it open. They may connect again. curve-nbd status lists them. For block
devices use unmap, for iSCSI initiators acl rm.

   curve-nbd volume disconnect pg-data
   curve-nbd volume disconnect pg-data --client 10.0.0.9:40000
   curve-nbd volume disconnect pg-data --client 3`,
		Flags: append([]cli.Flag{
			&cli.StringFlag{Name: "client", Usage: "only the client with this `ADDRESS|ID`"},
			outputFlag(),
		}, clientFlags()...),
		BashComplete: completeVolumes,
		Action: func(ctx *cli.Context) error {
			args, err := cmdline.Arguments(ctx, "NAME")
			if err != nil {
				return err
			}
			return withGateway(ctx, func(deadline context.Context, gw *control.Client) error {
				cut, err := gw.DisconnectClients(deadline, &controlpb.DisconnectClientsRequest{Volume: args[0], Client: ctx.String("client")})
				if err != nil {
					return err
				}
				if len(cut.Clients) == 0 {
					fmt.Fprintf(ctx.App.ErrWriter, "no NBD client has %s open here\n", plain.Name(args[0]))
					if ctx.String("output") == "table" {
						return nil
					}
				}
				return show(ctx, clientList(api.ClientsOf(cut.Clients, time.Now())))
			})
		},
	}
}

type clientList []api.Client

func (list clientList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"ID", "From", "For", "Read", "Written", "Now", "Idle"})
	for _, c := range list {
		from := c.Address
		if c.PID != 0 {
			from += fmt.Sprintf(" uid:%d", c.UID)
		}
		t.AppendRow(table.Row{c.ID, from, ageText(c.Age), plain.Size(int64(c.ReadBytes)), plain.Size(int64(c.WriteBytes)), c.InFlight, ageText(c.Idle)})
	}
}

// ageText is a duration in its largest unit, for a narrow column.
func ageText(d time.Duration) string {
	switch {
	case d < time.Minute:
		return fmt.Sprintf("%ds", max(0, d)/time.Second)
	case d < time.Hour:
		return fmt.Sprintf("%dm", d/time.Minute)
	case d < 48*time.Hour:
		return fmt.Sprintf("%dh", d/time.Hour)
	}
	return fmt.Sprintf("%dd", d/(24*time.Hour))
}
