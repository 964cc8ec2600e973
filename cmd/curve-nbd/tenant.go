package main

import (
	"context"
	"fmt"
	"net/url"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/monitor"
)

func tenantCommand() *cli.Command {
	return &cli.Command{
		Name:  "tenant",
		Usage: "give a team or a customer a directory with a quota",
		Description: `A tenant is a top directory. With its certificate, it manages what is below that directory
through a gateway's --api-listen, and sees nothing else.

   curve-nbd tenant set acme --quota 2T --iops 5000
   curve-nbd cert server acme --role tenant`,
		Subcommands: []*cli.Command{tenantSetCommand(), tenantListCommand(), tenantRmCommand()},
	}
}

func tenantSetCommand() *cli.Command {
	return &cli.Command{
		Name:      "set",
		Usage:     "create a tenant, or change its limits",
		ArgsUsage: "TENANT",
		Description: `What you leave out stays as it is, and 0 means no limit. The quota counts the sizes of the
volumes, with those in the recycle bin, so no write fails by it. A lower quota removes nothing.
--iops and --bps apply to each volume that has no limits of its own.

   curve-nbd tenant set acme --quota 2T --volumes 50 --iops 5000 --backup-to offsite`,
		Flags: clientFlags(
			&cli.StringFlag{Name: "quota", Usage: "its volumes may have `SIZE` in all", DefaultText: "no limit"},
			&cli.Int64Flag{Name: "volumes", Usage: "it may have `N` volumes", DefaultText: "1000"},
			&cli.Int64Flag{Name: "snapshots", Usage: "it may have `N` snapshots", DefaultText: "10000"},
			&cli.Int64Flag{Name: "iops", Usage: "each volume gets at most `N` requests a second", DefaultText: "no limit"},
			&cli.StringFlag{Name: "bps", Usage: "each volume gets at most `SIZE` a second", DefaultText: "no limit"},
			&cli.StringFlag{Name: "backup-to", Usage: "give it a repository in the backup target `NAME`; '' ends its access", DefaultText: "none"},
			&cli.BoolFlag{Name: "revive", Usage: "bring a removed tenant back, with its certificates and backups"},
		),
		Action: atGateway(func(ctx *cli.Context, deadline context.Context, gw *control.Client) error {
			req, err := tenantRequest(ctx)
			if err == nil {
				_, err = gw.Tenants().SetTenant(deadline, req)
			}
			return report(ctx, err, "tenant %s is set: `curve-nbd tenant list` shows its limits", ctx.Args().First())
		}),
	}
}

func tenantRequest(ctx *cli.Context) (req *controlpb.SetTenantRequest, err error) {
	number := func(flag string) *int64 {
		if !ctx.IsSet(flag) {
			return nil
		}
		return new(ctx.Int64(flag))
	}
	size := func(flag string) *int64 {
		if !ctx.IsSet(flag) {
			return nil
		}
		var n int64
		if err == nil && ctx.String(flag) != "0" {
			n, err = plain.ParseSize("--"+flag, ctx.String(flag))
		}
		return &n
	}
	req = &controlpb.SetTenantRequest{
		Name: ctx.Args().First(), QuotaBytes: size("quota"), Volumes: number("volumes"), Snapshots: number("snapshots"),
		Iops: number("iops"), Bps: size("bps"), Revive: ctx.Bool("revive"),
	}
	if ctx.IsSet("backup-to") {
		req.BackupTo = new(ctx.String("backup-to"))
	}
	return req, err
}

func tenantRmCommand() *cli.Command {
	return &cli.Command{
		Name:      "rm",
		Usage:     "remove a tenant",
		ArgsUsage: "TENANT",
		Description: `Its certificates reach the API no more, and its quota ends. Its volumes with their limits,
schedules and backups stay, and so do the rules for its NBD clients. The name stays reserved:
see tenant set --revive.

   curve-nbd tenant rm acme`,
		Flags: clientFlags(),
		Action: atGateway(func(ctx *cli.Context, deadline context.Context, gw *control.Client) error {
			_, err := gw.Tenants().RemoveTenant(deadline, &controlpb.RemoveTenantRequest{Name: ctx.Args().First()})
			return report(ctx, err, "tenant %s was removed; its volumes stay, and its NBD clients may still use them", ctx.Args().First())
		}),
	}
}

func tenantListCommand() *cli.Command {
	return &cli.Command{
		Name:    "list",
		Aliases: []string{"ls"},
		Usage:   "list the tenants, with their limits and what they use",
		Description: `PROMISED and VOLUMES include the recycle bin. USED is the disk space of one replica, with
snapshots, and RECYCLED is its part in the recycle bin, which includes what clones keep of
purged volumes. These two are measured each hour. The row "-" has all other volumes.

   curve-nbd tenant list
   curve-nbd tenant list --measure -o json`,
		Flags: resultFlags(&cli.BoolFlag{Name: "measure", Usage: "measure the used space first"}),
		Action: func(ctx *cli.Context) error {
			query := url.Values{"fresh": {"1"}}
			if ctx.Bool("measure") {
				query.Set("measure", "1")
			}
			var list tenantList
			err := attend(ctx, "du", func(work context.Context, gw *control.Client) error { return gw.View(work, "tenants", query, &list) })
			return showOrFail(ctx, list, err)
		},
	}
}

type tenantList []monitor.Tenant

func (list tenantList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Tenant", "Promised", "Volumes", "Snapshots", "Used", "Recycled", "Measured", "IOPS", "BPS", "Backups"})
	count := func(n int64) string { return fmt.Sprint(n) }
	share := func(has, limit int64, text func(int64) string) string {
		if limit == 0 {
			return text(has)
		}
		return text(has) + " of " + text(limit)
	}
	unlessZero := func(n int64, text func(int64) string) string {
		if n == 0 {
			return "-"
		}
		return text(n)
	}
	for _, one := range list {
		used, recycled := "-", "-"
		if one.MeasuredAt != "" {
			used, recycled = plain.Size(one.UsedBytes), plain.Size(one.RecycledBytes)
		}
		t.AppendRow(table.Row{
			orDash(one.Name), share(one.PromisedBytes, one.QuotaBytes, plain.Size), share(one.Volumes, one.MaxVolumes, count), share(one.Snapshots, one.MaxSnapshots, count),
			used, recycled, orDash(one.MeasuredAt), unlessZero(one.IOPS, count), unlessZero(one.BPS, plain.Size), orDash(one.BackupTo),
		})
	}
}
