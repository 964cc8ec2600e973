package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/nbd/access"
)

const clientFlag = "client"

func volumeAllowCommand() *cli.Command {
	return &cli.Command{
		Name:      "allow",
		Usage:     "let an NBD client with a certificate use a volume",
		ArgsUsage: "VOLUME|DIRECTORY/",
		Args:      true,
		Description: `Lets the client whose certificate has that name use a volume and read its snapshots, or all
in a directory, whose name ends with a slash. This replaces what it was allowed before for
the same name. A rule for a volume counts before one for a directory, and a deeper directory
before a higher one. It stays with its volume, and is not for a later volume of that name.
Clients without TLS are not asked who they are.

   curve-nbd volume allow pg-data --client vm1
   curve-nbd volume allow db/ --client vm2
   curve-nbd volume allow / --client backup --read-only
   curve-nbd volume allow pg-copy --client site-a --create`,
		Flags: resultFlags(
			&cli.StringFlag{Name: clientFlag, Usage: "the `NAME` of curve-nbd cert client (required)"},
			&cli.BoolFlag{Name: "read-only", Usage: "let it read only"},
			&cli.BoolFlag{Name: "create", Usage: "let it create this volume once, as the secondary of a mirror, and then use it"},
		),
		BashComplete: completeVolumes,
		Action: changePermission(func(ctx *cli.Context, p *controlpb.Permission, deadline context.Context, gw *control.Client) (*controlpb.PermissionList, error) {
			p.ReadOnly, p.Create = ctx.Bool("read-only"), ctx.Bool("create")
			if !strings.HasSuffix(p.Volume, "/") {
				if below, _ := gw.Volumes(deadline, p.Volume); len(below) > 0 && p.Volume != "" {
					return nil, plain.UsageErrorf("%q is a directory: write %s/ for all its volumes, or name one", p.Volume, plain.Name(p.Volume))
				}
			}
			return gw.AllowClient(deadline, p)
		}),
	}
}

func volumeDisallowCommand() *cli.Command {
	return &cli.Command{
		Name:      "disallow",
		Usage:     "take back what volume allow has allowed",
		ArgsUsage: "VOLUME|DIRECTORY/",
		Args:      true,
		Description: `Removes a line of curve-nbd volume allowed. A client that is connected, and may no longer use
its volume, loses the connection within seconds.

   curve-nbd volume disallow db/ --client vm2`,
		Flags:        resultFlags(&cli.StringFlag{Name: clientFlag, Usage: "the `NAME` of the client (required)"}),
		BashComplete: completeVolumes,
		Action: changePermission(func(ctx *cli.Context, p *controlpb.Permission, deadline context.Context, gw *control.Client) (*controlpb.PermissionList, error) {
			left, err := gw.DisallowClient(deadline, p)
			fmt.Fprint(ctx.App.ErrWriter, stillAllowed(p, left.GetPermissions()))
			return left, err
		}),
	}
}

// stillAllowed is a line about the rule that counts in place of a removed one, "" if there is none.
func stillAllowed(removed *controlpb.Permission, left []*controlpb.Permission) string {
	var rules []access.Rule
	for _, p := range left {
		if p.Client == removed.Client {
			rules = append(rules, access.Rule{Volume: p.Volume, ReadOnly: p.ReadOnly, Create: p.Create, Removed: p.Removed})
		}
	}
	rule, ok := access.Deciding(rules, removed.Volume)
	if !ok {
		return ""
	}
	return fmt.Sprintf("warning: %s may still %s %s, by the rule for %s\n", removed.Client, mayText(rule.ReadOnly), removed.Volume, rule.Volume)
}

func mayText(readOnly bool) string {
	if readOnly {
		return "read"
	}
	return "read and write"
}

func volumeAllowedCommand() *cli.Command {
	return &cli.Command{
		Name:  "allowed",
		Usage: "list which NBD clients may use which volumes",
		Description: `Lists what clients with a certificate may use. All gateways of a cluster share this list.

   curve-nbd volume allowed -o json`,
		Flags: resultFlags(),
		Action: func(ctx *cli.Context) error {
			return showPermissions(ctx, request((*control.Client).ListPermissions, &controlpb.ListPermissionsRequest{}))
		},
	}
}

type permissionCall func(*cli.Context, *controlpb.Permission, context.Context, *control.Client) (*controlpb.PermissionList, error)

func changePermission(call permissionCall) cli.ActionFunc {
	return func(ctx *cli.Context) error {
		args, err := cmdline.Arguments(ctx, "VOLUME")
		if err := cmp.Or(err, required(ctx, clientFlag)); err != nil {
			return err
		}
		return showPermissions(ctx, func(deadline context.Context, gw *control.Client) (*controlpb.PermissionList, error) {
			return call(ctx, &controlpb.Permission{Client: ctx.String(clientFlag), Volume: args[0]}, deadline, gw)
		})
	}
}

func showPermissions(ctx *cli.Context, ask func(context.Context, *control.Client) (*controlpb.PermissionList, error)) error {
	return withGateway(ctx, func(deadline context.Context, gw *control.Client) error {
		list, err := ask(deadline, gw)
		if err != nil {
			return err
		}
		if len(list.Permissions) == 0 {
			say(ctx, "clients with a certificate may use no volume: `%s volume allow VOLUME --client NAME`", ctx.App.Name)
		}
		return show(ctx, permissionList(api.PermissionsOf(list)))
	})
}

type permissionList []api.Permission

func (list permissionList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Volume", "Client", "May"})
	for _, p := range list {
		may := mayText(p.ReadOnly)
		if p.Create {
			may = "create it"
		} else if p.Removed {
			may = "nothing: its volume was removed"
		}
		t.AppendRow(table.Row{plain.Name(p.Volume), p.Client, may})
	}
}

func volumeDisconnectCommand() *cli.Command {
	return &cli.Command{
		Name:      "disconnect",
		Usage:     "disconnect the NBD and vhost-user clients of a volume",
		ArgsUsage: "NAME",
		Description: `Closes the connections of all these clients of a volume, or of one, and returns when they
no longer have it open. They may connect again. curve-nbd status lists them. For block
devices use unmap, for iSCSI initiators and NVMe hosts acl rm.

On CurveBS it also frees a volume whose gateway has died, so that Curve's own client can
write it again. The clients of that gateway are then outdated.

   curve-nbd volume disconnect pg-data
   curve-nbd volume disconnect pg-data --client 10.0.0.9:40000
   curve-nbd volume disconnect pg-data --client 3`,
		Flags:        resultFlags(&cli.StringFlag{Name: "client", Usage: "only the client with this `ADDRESS|ID`"}),
		BashComplete: completeVolumes,
		Action: atGateway(func(ctx *cli.Context, deadline context.Context, gw *control.Client) error {
			cut, err := gw.DisconnectClients(deadline, &controlpb.DisconnectClientsRequest{Volume: ctx.Args().First(), Client: ctx.String("client")})
			if err != nil {
				return err
			}
			if cut.Freed {
				say(ctx, "freed %s from a gateway that has died: any client can write it after a new open", plain.Name(ctx.Args().First()))
			} else if cut.Busy != "" {
				say(ctx, "note: %s", cut.Busy)
			} else if len(cut.Clients) == 0 {
				say(ctx, "no NBD client has %s open here", plain.Name(ctx.Args().First()))
			}
			if len(cut.Clients) == 0 {
				return showToPrograms(ctx, clientList(api.ClientsOf(nil, time.Now())))
			}
			return show(ctx, clientList(api.ClientsOf(cut.Clients, time.Now())))
		}),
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
		if c.Vhost {
			from += " vhost"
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
