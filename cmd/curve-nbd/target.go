package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/nqn"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
)

func targetCommand() *cli.Command {
	return &cli.Command{
		Name:  "target",
		Usage: "create, show and remove iSCSI targets and NVMe subsystems",
		Description: `An iSCSI target is what an initiator (QEMU, open-iscsi, Windows, ESXi) logs in to.
Its logical units are volumes. A new target has no units and lets nobody in:

   curve-nbd target create iqn.2026-11.io.curve:vm1
   curve-nbd lun add iqn.2026-11.io.curve:vm1 pg-data
   curve-nbd acl add iqn.2026-11.io.curve:vm1 any
   curve-nbd target sessions                # who is logged in, and what they do

A target whose name begins with nqn. is an NVMe/TCP subsystem instead. All commands take its
NQN in place of an IQN. Its units are namespaces, and its initiators are hosts.

All gateways of a cluster have the same targets. A change reaches them within seconds.`,
		Subcommands: []*cli.Command{
			targetCreateCommand(),
			targetListCommand(),
			targetInfoCommand(),
			targetSessionsCommand(),
			targetPortalsCommand(),
			targetRmCommand(),
		},
	}
}

func targetCreateCommand() *cli.Command {
	return &cli.Command{
		Name:      "create",
		Usage:     "create a target",
		ArgsUsage: "IQN",
		Description: `Creates a target that has no units and lets nobody in. Its name is
iqn.YYYY-MM.REVERSED-DOMAIN:ANYTHING, with a domain of yours and a month in which you had
it; eui. and naa. names work too. Capital letters become small ones. A name like
nqn.2026-12.io.curve:db makes an NVMe subsystem, and keeps its capital letters.

   curve-nbd target create iqn.2026-11.io.curve:vm1
   curve-nbd target create iqn.2026-11.io.curve:vm1 --alias "the database"`,
		Flags: resultFlags(&cli.StringFlag{Name: "alias", Usage: "show this `TEXT` to initiators, beside the name"}),
		Action: func(ctx *cli.Context) error {
			return showTarget(ctx, func(deadline context.Context, gw *control.Client) (*controlpb.Target, error) {
				t, err := gw.CreateTarget(deadline, &controlpb.CreateTargetRequest{Name: ctx.Args().First(), Alias: ctx.String("alias")})
				if err == nil {
					sayNotServed(ctx, deadline, gw)
				}
				return t, err
			})
		},
	}
}

// sayNotServed warns whoever creates a target at a gateway that no initiator can reach.
func sayNotServed(ctx *cli.Context, deadline context.Context, gw *control.Client) {
	protocol := "iscsi"
	if nqn.Is(ctx.Args().First()) {
		protocol = "nvme"
	}
	s, err := gw.GetStatus(deadline, &controlpb.GetStatusRequest{})
	if err != nil || slices.ContainsFunc(s.Listeners, func(l string) bool { return strings.HasPrefix(l, protocol+" ") }) {
		return
	}
	say(ctx, "this gateway does not serve the target: start it with --%s-listen HOST:PORT, if no other one does", protocol)
}

func targetListCommand() *cli.Command {
	return &cli.Command{
		Name:    "list",
		Aliases: []string{"ls"},
		Usage:   "list targets",
		Description: `Lists the targets, with the number of initiators that are logged in at this gateway.

   curve-nbd target list
   curve-nbd target list -o json`,
		Flags: resultFlags(),
		Action: atGateway(func(ctx *cli.Context, deadline context.Context, gw *control.Client) error {
			found, err := gw.ListTargets(deadline, &controlpb.ListTargetsRequest{})
			if err != nil {
				return err
			}
			list := make(targetList, len(found.Targets))
			units := make([][]api.Unit, len(found.Targets))
			for i, t := range found.Targets {
				list[i] = api.TargetOf(t)
				units[i] = list[i].Units
			}
			return showOrFail(ctx, list, admin.AddSizes(deadline, gw, units...))
		}),
	}
}

func targetInfoCommand() *cli.Command {
	return &cli.Command{
		Name:      "info",
		Usage:     "show one target",
		ArgsUsage: "IQN",
		Description: `Shows a target with its units, its access list, its CHAP users, and the initiators that
are logged in at this gateway. It never shows secrets.

   curve-nbd target info iqn.2026-11.io.curve:vm1
   curve-nbd target info iqn.2026-11.io.curve:vm1 -o json`,
		Flags:        resultFlags(),
		BashComplete: completeTargets,
		Action: func(ctx *cli.Context) error {
			return showTarget(ctx, request((*control.Client).GetTarget, &controlpb.GetTargetRequest{Name: ctx.Args().First()}))
		},
	}
}

func targetRmCommand() *cli.Command {
	return &cli.Command{
		Name:      "rm",
		Usage:     "remove a target",
		ArgsUsage: "IQN",
		Description: `Removes a target with its access list and secrets; its volumes stay. Fails with exit
code 4 while initiators are logged in at this gateway, unless you give --force. Initiators
at other gateways are not counted, and lose the target.

   curve-nbd target rm iqn.2026-11.io.curve:vm1`,
		Flags:        clientFlags(&cli.BoolFlag{Name: "force", Aliases: []string{"f"}, Usage: "disconnect the initiators that are logged in"}),
		BashComplete: completeTargets,
		Action: atGateway(func(ctx *cli.Context, deadline context.Context, gw *control.Client) error {
			_, err := gw.RemoveTarget(deadline, &controlpb.RemoveTargetRequest{Name: ctx.Args().First(), Force: ctx.Bool("force")})
			return report(ctx, sayForce(err), "removed target %s; its volumes stay", ctx.Args().First())
		}),
	}
}

// targetView is a target as a table.
type targetView api.Target

func (v targetView) Table(t table.Writer) {
	t.AppendRow(table.Row{"Name", v.Name})
	t.AppendRow(table.Row{"Alias", orDash(v.Alias)})
	t.AppendRow(table.Row{"Created", v.CreatedAt})
	rows := func(title, none string, n int, text func(i int) string) {
		if n == 0 {
			t.AppendRow(table.Row{title, none})
		}
		for i := range n {
			t.AppendRow(table.Row{title, text(i)})
			title = ""
		}
	}
	rows("Units", "-", len(v.Units), func(i int) string {
		u := v.Units[i]
		text := fmt.Sprintf("%d: %s, %s", u.Number, plain.Name(u.Volume), unitSizeText(u))
		if u.ReadOnly {
			text += ", read-only"
		}
		if u.Removable {
			text += ", removable"
		}
		text += fmt.Sprintf(", physical block %d", u.PhysicalBlock)
		return text
	})
	rows("Lets in", "nobody", len(v.Access), func(i int) string {
		return fmt.Sprintf("%s, units %s", v.Access[i].Initiator, unitsText(v.Access[i]))
	})
	rows("CHAP users", "-: no proof is asked for", len(v.Users), func(i int) string { return v.Users[i] })
	t.AppendRow(table.Row{"Proves itself as", orDash(v.MutualUser)})
	rows("Logged in", "-", len(v.Sessions), func(i int) string {
		s := v.Sessions[i]
		return fmt.Sprintf("%s from %s since %s", s.Initiator, s.Address, s.Since)
	})
}

// targetList is a listing; as JSON an array, [] when there is none.
type targetList []api.Target

func (list targetList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Name", "Units", "Lets in", "CHAP", "Logged in", "Alias"})
	for _, v := range list {
		lets := fmt.Sprint(len(v.Access))
		for _, a := range v.Access {
			if a.Initiator == anyInitiator {
				lets = anyInitiator
			}
		}
		if len(v.Access) == 0 {
			lets = "nobody"
		}
		t.AppendRow(table.Row{v.Name, len(v.Units), lets, chapText(v.Users, v.MutualUser), len(v.Sessions), orDash(v.Alias)})
	}
}

// chapText says in one word whether CHAP is used.
func chapText(users []string, mutual string) string {
	switch {
	case len(users) == 0:
		return "-"
	case mutual != "":
		return "mutual"
	}
	return "yes"
}

// showTarget makes a call that answers with a target, and shows it.
func showTarget(ctx *cli.Context, ask func(context.Context, *control.Client) (*controlpb.Target, error)) error {
	return withGateway(ctx, func(deadline context.Context, gw *control.Client) error {
		t, err := ask(deadline, gw)
		if err != nil {
			return err
		}
		view := targetView(api.TargetOf(t))
		return showOrFail(ctx, view, admin.AddSizesByName(deadline, gw, view.Units))
	})
}

// completeTargets offers the names of targets as the first argument.
func completeTargets(ctx *cli.Context) {
	if ctx.NArg() > 0 {
		return
	}
	completeFrom(ctx, func(deadline context.Context, gw *control.Client) (names []string) {
		found, _ := gw.ListTargets(deadline, &controlpb.ListTargetsRequest{})
		for _, t := range found.GetTargets() {
			names = append(names, t.Name)
		}
		return names
	})
}

// afterTarget offers targets as the first argument, and what second offers behind one.
func afterTarget(second cli.BashCompleteFunc) cli.BashCompleteFunc {
	return func(ctx *cli.Context) {
		completeTargets(ctx)
		if ctx.NArg() == 1 {
			second(ctx)
		}
	}
}

func targetSessionsCommand() *cli.Command {
	return &cli.Command{
		Name:      "sessions",
		Usage:     "list the initiators that are logged in",
		ArgsUsage: "[IQN]",
		Args:      true,
		Description: `Lists the initiators that are logged in at this gateway, to one target or to any: their
address, their CHAP user, since when, and how much they have read and written. When the
numbers of a busy initiator stand still, curve-nbd status shows what its volume waits for.

   curve-nbd target sessions
   curve-nbd target sessions iqn.2026-11.io.curve:vm1 -o json`,
		Flags:        resultFlags(),
		BashComplete: completeTargets,
		Action: atMostOneArgument(atGateway(func(ctx *cli.Context, deadline context.Context, gw *control.Client) error {
			found, err := admin.Targets(deadline, gw, ctx.Args().First())
			return showOrFail(ctx, sessionList(api.SessionsOf(found)), err)
		})),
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
