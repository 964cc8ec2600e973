package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/monitor"
)

func volumeClientsCommand() *cli.Command {
	return &cli.Command{
		Name:      "clients",
		Usage:     "list who uses the volumes, at all gateways",
		ArgsUsage: "[VOLUME]",
		Args:      true,
		Description: `Lists the devices, NBD clients, guests, units, tasks and programs that are attached to a volume,
or to any. Each is in one of these states:

   standby     it has not written, and its gateway does not own the volume
   holding     it has not written, and its gateway owns the volume
   writing     it is a writer of the volume
   returning   it was a writer, and waits to get the volume back
   outdated    another writer has had the volume, so all its requests fail
   ended       it has lost the volume for another reason

The connections of an NBD client, which volume disconnect asks for, are listed by
curve-nbd status.

   curve-nbd volume clients
   curve-nbd volume clients vm1-root -o json`,
		Flags:        resultFlags(),
		BashComplete: completeVolumes,
		Action: atMostOneArgument(atGateway(func(ctx *cli.Context, deadline context.Context, gw *control.Client) error {
			found, err := attachmentsOf(deadline, gw, ctx.Args().First())
			if found.Unseen != "" {
				say(ctx, "note: %s", found.Unseen)
			}
			return showOrFail(ctx, attachmentList(found.Clients), err)
		})),
	}
}

type attachmentList []monitor.Attachment

func (list attachmentList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Volume", "Kind", "Client", "State", "Gateway"})
	for _, a := range list {
		t.AppendRow(table.Row{plain.Name(a.Volume), plain.Name(a.Kind), orDash(plain.Name(a.Client)), plain.Name(a.State), plain.Name(a.Gateway)})
	}
}

func attachmentsOf(deadline context.Context, gw *control.Client, volume string) (found monitor.Attachments, err error) {
	err = gw.View(deadline, "attachments", url.Values{"volume": {volume}}, &found)
	return found, err
}

// addAttached names the gateways at which each of some volumes has clients, besides its owner. A gateway of an earlier
// release knows none.
func addAttached(deadline context.Context, gw *control.Client, volumes []api.Volume) error {
	found, err := attachmentsOf(deadline, gw, "")
	if errors.Is(err, backend.ErrNotFound) || errors.Is(err, backend.ErrNotSupported) {
		return nil
	}
	byVolume := map[string][]monitor.Attachment{}
	for _, a := range found.Clients {
		byVolume[a.Volume] = append(byVolume[a.Volume], a)
	}
	for i, v := range volumes {
		var others []string
		for _, a := range byVolume[v.Name] {
			if text := fmt.Sprintf("%s (%s)", a.Gateway, a.State); a.Gateway != v.Owner && !slices.Contains(others, text) {
				others = append(others, text)
			}
		}
		volumes[i].AlsoAttached = strings.Join(others, ", ")
	}
	return err
}

// openByText names the owner of a volume, and the other gateways at which it has clients.
func openByText(v api.Volume) string {
	if v.Owner == "" || v.AlsoAttached == "" {
		return orDash(v.Owner + plain.Name(v.AlsoAttached))
	}
	return v.Owner + ", " + plain.Name(v.AlsoAttached)
}

// noteUnseen tells the user of a command that refuses a volume in use if it cannot see all of the volume's clients.
func noteUnseen(deadline context.Context, ctx *cli.Context, gw *control.Client) {
	if found, _ := attachmentsOf(deadline, gw, ""); found.Unseen != "" {
		say(ctx, "note: %s", found.Unseen)
	}
}

// noteUnrecognised tells the user of a new writable disk which other writers it would not notice.
func noteUnrecognised(deadline context.Context, ctx *cli.Context, gw *control.Client) {
	if served, _ := admin.CurveBSOf(deadline, gw); served.GetUnfenced() {
		say(ctx, "warning: with --curve-unfenced, nothing stops this disk from overwriting what another machine writes: use the volume on one machine only")
	}
}

// noteAtGateway adds a note to a command that has succeeded, and must not fail for it.
func noteAtGateway(ctx *cli.Context, note func(context.Context, *cli.Context, *control.Client)) {
	_, _ = admin.Call(ctx.Context, gatewayOf(ctx, "control"), func(deadline context.Context, gw *control.Client) (struct{}, error) {
		note(deadline, ctx, gw)
		return struct{}{}, nil
	})
}
