package main

import (
	"context"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
)

func volumeMirrorCommand() *cli.Command {
	force := func(usage string) []cli.Flag { return resultFlags(&cli.BoolFlag{Name: "force", Usage: usage}) }
	return &cli.Command{
		Name:  "mirror",
		Usage: "keep a copy of volumes ready at a second site",
		Description: `A mirror sends the changes and the snapshots of a primary to a read-only secondary in
another store, in rounds. Any of its volumes stands for the whole mirror.

   curve-nbd volume mirror set pg-data --to nbds://site-b/pg-data --every 1m
   curve-nbd volume mirror list`,
		Subcommands: []*cli.Command{mirrorSetCommand(), {
			Name:      "list",
			Aliases:   []string{"ls"},
			Usage:     "list mirrors",
			ArgsUsage: "[VOLUME]",
			Description: `Shows the role of this site, how far the secondary lags, and why the last round has failed.

   curve-nbd volume mirror list -o json`,
			Flags:        resultFlags(),
			BashComplete: completeVolumes,
			Action: atGateway(func(ctx *cli.Context, deadline context.Context, gw *control.Client) error {
				all, err := admin.Mirrors(deadline, gw, ctx.Args().First())
				return showOrFail(ctx, mirrorList(all), err)
			}),
		}, {
			Name:      "sync",
			Usage:     "send a round now, and wait for it",
			ArgsUsage: "VOLUME",
			Description: `When it succeeds, the secondary has all that was written before the command.

   curve-nbd volume mirror sync pg-data`,
			Flags:        resultFlags(),
			BashComplete: completeVolumes,
			Action:       mirrorAction(controlpb.MirrorsClient.SyncMirror),
		}, {
			Name:      "demote",
			Usage:     "make this site the secondary",
			ArgsUsage: "VOLUME",
			Description: `Stop the clients first. The command sends the last changes, and the other site can then
be promoted without loss.

--force is for a site that returns after the other was promoted by force. It keeps what the
volumes hold as snapshots named diverged-TIME, and lets the other site replace the rest.

   curve-nbd volume mirror demote pg-data
   curve-nbd volume mirror demote pg-data --force`,
			Flags:        force("send nothing, and keep the state of this site only as a snapshot"),
			BashComplete: completeVolumes,
			Action:       mirrorAction(controlpb.MirrorsClient.DemoteMirror),
		}, {
			Name:      "promote",
			Usage:     "make this site the primary",
			ArgsUsage: "VOLUME",
			Description: `Clients can then write here. The other site must have been demoted, unless it is lost:
--force goes on with the last complete round, and says since when writes are lost. It
cannot stop the clients of the other site.

   curve-nbd volume mirror promote pg-data
   curve-nbd volume mirror promote pg-data --force`,
			Flags:        force("do without what the other site has not sent"),
			BashComplete: completeVolumes,
			Action:       mirrorAction(controlpb.MirrorsClient.PromoteMirror),
		}, {
			Name:      "rm",
			Usage:     "end a mirror at this site",
			ArgsUsage: "VOLUME",
			Description: `Run it at both sites. The volumes stay, as ordinary ones: a secondary has its last
complete round, or is empty without one. A new mirror begins with a full copy.

   curve-nbd volume mirror rm pg-data`,
			Flags:        resultFlags(),
			BashComplete: completeVolumes,
			Action:       mirrorAction(controlpb.MirrorsClient.RemoveMirror),
		}},
	}
}

func mirrorSetCommand() *cli.Command {
	return &cli.Command{
		Name:      "set",
		Usage:     "create or change a mirror",
		ArgsUsage: "VOLUME ...",
		Args:      true,
		Description: `Creates the secondary at the other site, and starts the first copy. Several volumes share
the moment of each round; the URI then names a directory, or nothing. At a secondary, --to
says where it sends once it is promoted.

The other site gives this one a certificate with cert client, and allows it each name with
volume allow --create. The certificate is stored with the mirror, so every gateway can send.

   curve-nbd volume mirror set pg-data --to 'nbds://site-b/pg-data?tls-certificates=site-a'
   curve-nbd volume mirror set pg-data pg-wal --to nbds://site-b --every 10s
   curve-nbd volume mirror set pg-data --bps 20M`,
		Flags: resultFlags(
			&cli.StringSliceFlag{Name: "to", Usage: "send to the NBD `URI`; repeat it for further gateways of that site"},
			&cli.DurationFlag{Name: "every", Usage: "begin a round every `D`", DefaultText: "1m"},
			&cli.StringFlag{Name: "bps", Usage: "send at most `SIZE` in a second; 0 for no limit", DefaultText: "no limit"},
			&cli.StringFlag{Name: "pool", Usage: "create the secondary in `POOL` of the other site", DefaultText: "its default pool"},
			plaintextFlag("with --to, let an encrypted volume have a plain secondary, or a link to another machine without TLS"),
		),
		BashComplete: completeVolumes,
		Action: func(ctx *cli.Context) error {
			if ctx.NArg() == 0 {
				_, err := cmdline.Arguments(ctx, "VOLUME")
				return err
			}
			r := &controlpb.SetMirrorRequest{Volumes: ctx.Args().Slice(), Url: ctx.StringSlice("to"), Pool: ctx.String("pool"), Plaintext: ctx.Bool("plaintext")}
			if ctx.IsSet("every") {
				r.EveryNs = new(int64(ctx.Duration("every")))
			}
			if ctx.String("bps") == "0" {
				r.Bps = new(int64)
			} else if ctx.IsSet("bps") {
				bps, err := plain.ParseSize("--bps", ctx.String("bps"))
				r.Bps = &bps
				if err != nil {
					return err
				}
			}
			m, err := admin.SetMirror(ctx.Context, gatewayOf(ctx, "control"), r)
			return showOrFail(ctx, mirrorView(m), err)
		},
	}
}

func mirrorAction(call admin.MirrorCall[*controlpb.MirrorRequest]) cli.ActionFunc {
	return func(ctx *cli.Context) error {
		r := &controlpb.MirrorRequest{Volume: ctx.Args().First(), Force: ctx.Bool("force")}
		m, err := admin.ChangeMirror(ctx.Context, gatewayOf(ctx, "control"), r.Volume, call, r)
		if m.LostSince != "" {
			say(ctx, "warning: what the other site has written since %s may be lost. If it returns, run `volume mirror demote --force` there before any client starts", m.LostSince)
		}
		if m.Kept != "" {
			say(ctx, "the snapshot %s keeps what %s held", m.Kept, strings.Join(m.Volumes, " and "))
		}
		if err == nil && (ctx.Command.Name == "demote" || ctx.Command.Name == "promote") {
			noteSchedulesOfSite(ctx, m)
		}
		if err == nil && ctx.Command.Name == "rm" {
			say(ctx, "the mirror of %s has ended at this site", strings.Join(m.Volumes, " and "))
			if m.State == string(pairing.Doubtful) {
				say(ctx, "warning: if this site was the secondary when its metadata were lost, it may hold half a round")
			} else if m.Role == string(pairing.Secondary) && m.LagSeconds == nil {
				say(ctx, "warning: no round was complete, so only zeros are left, beside the snapshots that had arrived")
			}
			return showToPrograms(ctx, mirrorView(m))
		}
		return showOrFail(ctx, mirrorView(m), err)
	}
}

// noteSchedulesOfSite says which volumes are without snapshots and backups after a switch, since schedules stay at their site.
func noteSchedulesOfSite(ctx *cli.Context, m api.Mirror) {
	for _, volume := range m.Volumes {
		schedules := admin.Schedules(ctx.Context, gatewayOf(ctx, "control"), volume)
		if ctx.Command.Name == "demote" && len(schedules) > 0 {
			say(ctx, "the scheduled %s of %s pause until this site is the primary again", admin.Makes(schedules...), plain.Name(volume))
		} else if ctx.Command.Name == "promote" && len(schedules) == 0 {
			say(ctx, "%s has no schedule for snapshots or backups at this site: `volume schedule set` adds one", plain.Name(volume))
		}
	}
}

type (
	mirrorList []api.Mirror
	mirrorView api.Mirror
)

func (m mirrorView) Table(t table.Writer) { mirrorList{api.Mirror(m)}.Table(t) }

func (list mirrorList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Volumes", "Role", "State", "Lag", "Every", render.Minor("Round"), render.Minor("To"), "Note"})
	for _, m := range list {
		if m.Running && m.Error == "" {
			m.Error = "a round or a command is running"
		}
		t.AppendRow(table.Row{strings.Join(m.Volumes, ", "), m.Role, m.State, lagText(m), time.Duration(m.EverySeconds) * time.Second, plain.Size(m.SentBytes), orDash(strings.Join(m.To, ", ")), m.Error})
	}
}

func lagText(m api.Mirror) string {
	if m.LagSeconds == nil {
		return "-"
	}
	return (time.Duration(*m.LagSeconds) * time.Second).String()
}
