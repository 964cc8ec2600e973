package main

import (
	"errors"
	"fmt"
	"net/url"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/monitor"
)

func dfCommand() *cli.Command {
	return &cli.Command{
		Name:  "df",
		Usage: "show how full the store is, and how long its space lasts",
		Description: `RAW is the space of all disks. USABLE and USED count replicated data once. PROMISED
is the sum of the sizes of all volumes. DAYS LEFT is shown while the used space grows.
A cluster with several pools has a row for each. Tenants follow in a second table.

   curve-nbd df`,
		Flags: resultFlags(),
		Action: func(ctx *cli.Context) error {
			var v spaceView
			err := gatewayOf(ctx, "control").View(ctx.Context, "df", url.Values{"fresh": {"1"}}, &v)
			if err != nil || len(v.Tenants) == 0 || ctx.String("output") != "table" {
				return showOrFail(ctx, v, err)
			}
			if v.RawBytes == 0 { // A tenant sees only its own row.
				return show(ctx, tenantList(v.Tenants))
			}
			return errors.Join(show(ctx, v), show(ctx, tenantList(v.Tenants)))
		},
	}
}

type spaceView monitor.Space

func (v spaceView) Table(t table.Writer) {
	header := table.Row{"raw", "usable", "used", "use%", "promised", "days left", "full on"}
	if len(v.Pools) == 0 {
		t.AppendHeader(header)
		t.AppendRow(spaceRow(v.Fill))
		return
	}
	t.AppendHeader(append(table.Row{"pool"}, header...))
	for _, p := range v.Pools {
		t.AppendRow(append(table.Row{plain.Name(p.Name)}, spaceRow(p.Fill)...))
	}
}

func spaceRow(v monitor.Fill) table.Row {
	raw, usable, used, share, days := "-", "-", "-", "-", "-"
	if v.RawBytes > 0 {
		raw, usable, used = plain.Size(v.RawBytes), plain.Size(v.UsableBytes), plain.Size(v.UsedBytes)
	}
	if v.UsableBytes > 0 {
		share = fmt.Sprintf("%.0f%%", 100*float64(v.UsedBytes)/float64(v.UsableBytes))
	}
	if v.DaysLeft != nil {
		days = fmt.Sprintf("%.1f", *v.DaysLeft)
	}
	return table.Row{raw, usable, used, share, plain.Size(v.PromisedBytes), days, orDash(v.FullOn)}
}

// noteOvercommit says so if the volumes of a pool are larger than its space. It is silent without a prompt answer.
func noteOvercommit(ctx *cli.Context, pool string) {
	gw := gatewayOf(ctx, "control")
	gw.Timeout = 300 * time.Millisecond
	var s monitor.Space
	if gw.View(ctx.Context, "promised", url.Values{"pool": {pool}}, &s) == nil && s.UsableBytes > 0 && s.PromisedBytes > s.UsableBytes {
		say(ctx, "note: %s are now promised to volumes, more than the %s that are usable: watch `curve-nbd df`",
			plain.Size(s.PromisedBytes), plain.Size(s.UsableBytes))
	}
}
