package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/daemon"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/pki"
)

func statusCommand() *cli.Command {
	return &cli.Command{
		Name:  "status",
		Usage: "show what a gateway is doing",
		Description: `Shows the gateway, its listeners, the exports that clients have open, the clients, and the
iSCSI and NVMe hosts that are logged in. WAITING is the longest wait of a request, apart from
the volume's own limits: when it keeps growing, the volume stalls.
For each client, FOR is how long it has been connected,
NOW how many requests it has in flight, and IDLE how long ago the last one was done.

Exit code 7 means trouble at this gateway, which the output describes: with the disk, or with
requests that fail through no fault of their clients. 'health' lists all problems.

   curve-nbd status
   curve-nbd status -o json`,
		Flags: resultFlags(),
		Action: atGateway(func(ctx *cli.Context, deadline context.Context, gw *control.Client) error {
			status, targets, err := admin.Status(deadline, gw)
			if err != nil {
				return err
			}
			s := api.StatusOf(status, targets.GetTargets())
			for _, t := range s.Troubles {
				if t.Problem.MutedUntil == "" {
					return showHealth(ctx, statusView(s), fmt.Sprint(t))
				}
			}
			return show(ctx, statusView(s))
		}),
	}
}

// statusView is a gateway as a table.
type statusView api.Status

func (s statusView) Table(t table.Writer) {
	t.AppendRow(table.Row{"Version", s.Version})
	t.AppendRow(table.Row{"PID", s.PID})
	t.AppendRow(table.Row{"Started", s.StartedAt})
	if c := s.CurveBS; c != nil {
		t.AppendRow(table.Row{"CurveBS", fmt.Sprintf("user %s at %s", c.User, strings.Join(c.MDS, ","))})
		t.AppendRow(table.Row{"CurveBS release", orDash(c.Release)})
		t.AppendRow(table.Row{"Snapshot server", orDash(strings.Join(c.SnapshotServers, ","))})
		if c.Unfenced {
			t.AppendRow(table.Row{"Warning", "--curve-unfenced: a former owner of a volume can still write to it"})
		}
	}
	t.AppendRow(table.Row{"Data directory", orDash(s.DataDir)})
	if warning := pki.ModeWarning(s.ClusterTLS); warning != "" {
		t.AppendRow(table.Row{"Warning", warning})
	}
	for _, address := range s.OpenNBD {
		t.AppendRow(table.Row{"Warning", address + ": " + daemon.OpenNBDWarning})
	}
	for _, warning := range s.Warnings {
		t.AppendRow(table.Row{"Warning", warning})
	}
	if s.ReadOnly {
		t.AppendRow(table.Row{"Volumes", "read-only"})
	}
	for _, trouble := range s.Troubles {
		t.AppendRow(table.Row{"Trouble", trouble})
		t.AppendRow(table.Row{"  Kind", kindText(trouble.Problem)})
	}
	t.AppendRow(table.Row{"Listeners", orDash(strings.Join(s.Listeners, "\n"))})
	t.AppendRow(table.Row{"In flight", fmt.Sprintf("%d requests, %s", s.InFlightRequests, plain.Size(s.InFlightBytes))})
	t.AppendRow(table.Row{"Buffers", plain.Size(s.BufferBytes)})
	if len(s.Exports) == 0 {
		t.AppendRow(table.Row{"Exports open", "-"})
	}
	for _, e := range s.Exports {
		if e.Lost != "" {
			t.AppendRow(table.Row{"Lost", fmt.Sprintf("%s: %s", e.Name, e.Lost)})
		}
		if e.Standby {
			t.AppendRow(table.Row{"Standby", standbyText(e)})
		}
		for _, stall := range e.Stalls {
			t.AppendRow(table.Row{"Stall", fmt.Sprintf("%s: %d requests wait since %s for copyset %d: %s",
				e.Name, stall.Requests, stall.Since, stall.Copyset, stall.For)})
		}
	}
}

func standbyText(e api.Export) string {
	if e.HeldBy == "" {
		return fmt.Sprintf("%s: no other gateway has it any more:\nthe first write opens it here", e.Name)
	}
	return fmt.Sprintf("%s: clients here read, %q has it:\nthe first write here takes it over", e.Name, e.HeldBy)
}

// Listings are the exports that are open, and the initiators.
func (s statusView) Listings() (parts []listing) {
	if len(s.Exports) > 0 {
		parts = append(parts, listing{Title: "Exports open", Result: exportList(s.Exports)})
	}
	for _, e := range s.Exports {
		if len(e.Clients) > 0 {
			parts = append(parts, listing{Title: "Clients of " + e.Name, Result: clientList(e.Clients)})
		}
	}
	if len(s.Sessions) > 0 {
		parts = append(parts, listing{Title: "Initiators", Result: initiatorList(s.Sessions)})
	}
	return parts
}

type exportList []api.Export

func (list exportList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Name", render.Minor("Size"), "Clients", "Queued", "Waiting", render.Minor("Reads"), "Read", render.Minor("Writes"), "Written", "Errors"})
	for _, e := range list {
		t.AppendRow(table.Row{plain.Name(e.Name), plain.Size(e.SizeBytes), e.Connections, e.Queued, e.Oldest().Round(time.Millisecond),
			e.Reads, plain.Size(int64(e.ReadBytes)), e.Writes, plain.Size(int64(e.WriteBytes)), e.Errors})
	}
}
