package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// anyInitiator stands for all in an access list.
const anyInitiator = "any"

func aclCommand() *cli.Command {
	return &cli.Command{
		Name:  "acl",
		Usage: "control which initiators may log in to targets",
		Description: `A target lets in only the initiators on its access list, so a new target is never open
by mistake. To let everybody in, add "any":

   curve-nbd acl add iqn.2026-11.io.curve:vm1 any
   curve-nbd acl add iqn.2026-11.io.curve:vm1 iqn.1993-08.org.debian:01:host1

Any client can claim any initiator name, so a name is accepted only once the target has a
secret: see curve-nbd chap set. Hosts with different units need secrets of their own.`,
		Subcommands: []*cli.Command{
			aclAddCommand(),
			aclListCommand(),
			aclRmCommand(),
		},
	}
}

func aclAddCommand() *cli.Command {
	return &cli.Command{
		Name:      "add",
		Usage:     "let an initiator in",
		ArgsUsage: "IQN INITIATOR|any",
		Description: `Lets an initiator see all units of a target, including later ones, or only those of
--lun. This replaces what the initiator was allowed before, at once: it loses other units
even if it uses them. Linux has its initiator name in /etc/iscsi/initiatorname.iscsi; QEMU
is iqn.2008-11.org.linux-kvm:NAME by default. An NVMe host has its name in /etc/nvme/hostnqn.
A name needs a secret: run curve-nbd chap set first.

   curve-nbd acl add iqn.2026-11.io.curve:vm1 iqn.1993-08.org.debian:01:host1
   curve-nbd acl add iqn.2026-11.io.curve:vm1 iqn.1993-08.org.debian:01:host2 --lun 0,2
   curve-nbd acl add iqn.2026-11.io.curve:vm1 any`,
		Flags:        resultFlags(&cli.StringSliceFlag{Name: lunFlag, Usage: "let it see only units `N`,..."}),
		BashComplete: afterTarget(func(ctx *cli.Context) { fmt.Fprintln(ctx.App.Writer, anyInitiator) }),
		Action: func(ctx *cli.Context) error {
			access := &controlpb.Access{Initiator: ctx.Args().Get(1), AllUnits: !ctx.IsSet(lunFlag)}
			for _, text := range ctx.StringSlice(lunFlag) {
				n, err := strconv.ParseUint(strings.TrimSpace(text), 10, 31)
				if err != nil {
					return plain.UsageErrorf("--lun %q: give numbers of units, as in --lun 0,2", text)
				}
				access.Units = append(access.Units, int32(n))
			}
			return showAccess(ctx, request((*control.Client).AllowInitiator, &controlpb.AllowInitiatorRequest{Target: ctx.Args().First(), Access: access}))
		},
	}
}

func aclListCommand() *cli.Command {
	return &cli.Command{
		Name:      "list",
		Aliases:   []string{"ls"},
		Usage:     "list the initiators that may log in to a target",
		ArgsUsage: "IQN",
		Description: `Lists the initiators that a target lets in, and the units they see.

   curve-nbd acl list iqn.2026-11.io.curve:vm1
   curve-nbd acl list iqn.2026-11.io.curve:vm1 -o json`,
		Flags:        resultFlags(),
		BashComplete: completeTargets,
		Action: func(ctx *cli.Context) error {
			return showAccess(ctx, request((*control.Client).GetTarget, &controlpb.GetTargetRequest{Name: ctx.Args().First()}))
		},
	}
}

func aclRmCommand() *cli.Command {
	return &cli.Command{
		Name:      "rm",
		Usage:     "let an initiator in no longer",
		ArgsUsage: "IQN INITIATOR|any",
		Description: `Removes an initiator from the access list. If it is logged in, and "any" does not let it
in, it is disconnected at once: see curve-nbd target sessions, and log it out first.

   curve-nbd acl rm iqn.2026-11.io.curve:vm1 iqn.1993-08.org.debian:01:host1`,
		Flags:        resultFlags(),
		BashComplete: afterTarget(completeInitiators),
		Action: func(ctx *cli.Context) error {
			return showAccess(ctx, request((*control.Client).DisallowInitiator, &controlpb.DisallowInitiatorRequest{Target: ctx.Args().First(), Initiator: ctx.Args().Get(1)}))
		},
	}
}

// completeInitiators offers who is in a target's list.
func completeInitiators(ctx *cli.Context) {
	completeFrom(ctx, func(deadline context.Context, gw *control.Client) (names []string) {
		t, _ := gw.GetTarget(deadline, &controlpb.GetTargetRequest{Name: ctx.Args().First()})
		for _, a := range t.GetAccess() {
			names = append(names, a.Initiator)
		}
		return names
	})
}

// unitsText is the units that an initiator sees, for a column.
func unitsText(a api.Access) string {
	if a.AllUnits {
		return "all"
	}
	if len(a.Units) == 0 {
		return "none"
	}
	numbers := make([]string, len(a.Units))
	for i, n := range a.Units {
		numbers[i] = fmt.Sprint(n)
	}
	return strings.Join(numbers, ",")
}

type accessList []api.Access

func (list accessList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Target", "Initiator", "LUNs"})
	for _, a := range list {
		t.AppendRow(table.Row{a.Target, a.Initiator, unitsText(a)})
	}
}

// showAccess makes a call that answers with a target, and shows its access list.
func showAccess(ctx *cli.Context, ask func(context.Context, *control.Client) (*controlpb.Target, error)) error {
	return withGateway(ctx, func(deadline context.Context, gw *control.Client) error {
		t, err := ask(deadline, gw)
		if err != nil {
			return err
		}
		if len(t.Access) == 0 {
			say(ctx, "target %s lets nobody in; `%s acl add %s any` would let in all", t.Name, ctx.App.Name, t.Name)
		}
		all := func(a *controlpb.Access) bool { return a.Initiator == anyInitiator && a.AllUnits }
		if len(t.Access) > 1 && slices.ContainsFunc(t.Access, all) {
			say(ctx, "warning: %q lets in everybody, to all units: the other entries change nothing (`%s acl rm %s any`)", anyInitiator, ctx.App.Name, t.Name)
		}
		return show(ctx, accessList(api.AccessOf(t)))
	})
}
