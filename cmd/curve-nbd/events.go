package main

import (
	"context"
	"errors"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/events"
)

func eventsCommand() *cli.Command {
	return &cli.Command{
		Name:      "events",
		Usage:     "show who changed what, and what the cluster did itself",
		ArgsUsage: "[TEXT]",
		Description: `Lists the newest events that contain TEXT, the oldest first. With --follow, each
event is one line, also with -o json.

   curve-nbd events "snapshot rm"
   curve-nbd events --volume pg-data --follow`,
		Flags: resultFlags(
			&cli.StringFlag{Name: "volume", Usage: "show only the events of the volume that has the `NAME`, or had it last"},
			&cli.IntFlag{Name: "limit", Usage: "show the newest `N` events; 0 for all", Value: 50},
			&cli.BoolFlag{Name: "follow", Aliases: []string{"f"}, Usage: "go on to show new events"},
		),
		Action: listEvents,
	}
}

func listEvents(ctx *cli.Context) error {
	limit := ctx.Int("limit")
	if limit < 0 {
		return plain.UsageErrorf("--limit %d: give 0 or more", limit)
	}
	query := url.Values{"fresh": {"1"}, "search": {ctx.Args().First()}, "volume": {ctx.String("volume")}, "limit": {strconv.Itoa(limit)}}
	if ctx.Bool("follow") {
		return followEvents(ctx, query)
	}
	var list eventList
	err := gatewayOf(ctx, "control").View(ctx.Context, "events", query, &list)
	return showOrFail(ctx, list, err)
}

// followEvents waits for a gateway or an MDS that goes away after the first answer.
func followEvents(ctx *cli.Context, query url.Values) error {
	var answered, away bool
	return repeat(ctx, time.Second/2, func(running context.Context) (bool, error) {
		var list []eventView
		if err := gatewayOf(ctx, "control").View(running, "events", query, &list); err != nil {
			if !answered || running.Err() != nil || errors.Is(err, backend.ErrDenied) {
				return false, err
			}
			if !away {
				say(ctx, "trying again: %s", plain.Name(err.Error()))
			}
			away = true
			return false, nil
		}
		answered, away = true, false
		query.Set("limit", "0")
		for _, e := range list {
			if err := showNext(ctx, e); err != nil {
				return false, err
			}
			query.Set("after", strconv.FormatUint(e.ID, 10))
		}
		return false, nil
	})
}

type eventView events.Event

// cells puts what the MDS vouches for before any text of the caller, which could imitate it.
func (e eventView) cells(withCertificate bool) []string {
	cells := []string{e.At.UTC().Format(time.RFC3339), e.Who, e.From, e.Action, e.Subject, e.Detail}
	if !e.StoredAt.IsZero() {
		cells[0] += " (stored " + e.StoredAt.UTC().Format(time.RFC3339) + ")"
	}
	if withCertificate {
		cells = slices.Insert(cells, 1, e.Certificate)
	}
	for i, cell := range cells {
		cells[i] = orDash(plain.Name(cell))
	}
	return cells
}

func (e eventView) Table(t table.Writer) {
	t.AppendRow(table.Row{strings.Join(e.cells(e.Certificate != ""), "  ")})
}

type eventList []eventView

func (l eventList) Table(t table.Writer) {
	header := table.Row{"time", "who", "from", "action", "subject", "detail"}
	withCertificate := slices.ContainsFunc(l, func(e eventView) bool { return e.Certificate != "" })
	if withCertificate {
		header = slices.Insert(header, 1, "certificate")
	}
	t.AppendHeader(header)
	for _, e := range l {
		var row table.Row
		for _, cell := range e.cells(withCertificate) {
			row = append(row, cell)
		}
		t.AppendRow(row)
	}
}
