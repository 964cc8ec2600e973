package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/operate/admin"
)

func volumeScheduleCommand() *cli.Command {
	return &cli.Command{
		Name:  "schedule",
		Usage: "make snapshots and backups at intervals",
		Description: `A volume can have one schedule for snapshots, and one for each backup target. The
gateways run them. Those of TENANT/ apply to each volume below it that has none of its own.

   curve-nbd volume schedule set pg-data --every 1h --keep-last 24
   curve-nbd volume schedule set pg-data --every 24h --keep-daily 7 --to offsite`,
		Subcommands: []*cli.Command{scheduleSetCommand(), {
			Name:      "list",
			Aliases:   []string{"ls"},
			Usage:     "list schedules",
			ArgsUsage: "[VOLUME]",
			Description: `Shows when each is due, and why its last turn has failed, if it has.

   curve-nbd volume schedule list`,
			Flags:        resultFlags(),
			BashComplete: completeVolumes,
			Action:       scheduleAction(controlpb.BackupsClient.ListSchedules),
		}, {
			Name:      "rm",
			Usage:     "remove a schedule",
			ArgsUsage: "VOLUME",
			Description: `Its snapshots and backups stay.

   curve-nbd volume schedule rm pg-data --to offsite`,
			Flags:        resultFlags(&cli.StringFlag{Name: "to", Usage: "the one for the backup target `NAME`", DefaultText: "the one for snapshots"}),
			BashComplete: completeVolumes,
			Action:       endingSchedule(controlpb.BackupsClient.RemoveSchedule, "ends"),
		}},
	}
}

func scheduleSetCommand() *cli.Command {
	return &cli.Command{
		Name:      "set",
		Usage:     "add or replace a schedule",
		ArgsUsage: "VOLUME",
		Description: `The first turn is at once. Later ones go by UTC: every 6h is at 0, 6, 12 and 18 o'clock.
After each, the schedule removes what none of its --keep rules keeps. It removes only
its own: snapshots named auto-TIME, and backups whose names end in -auto.

   curve-nbd volume schedule set pg-data --every 6h --keep-last 8 --keep-daily 7
   curve-nbd volume schedule set pg-data --every 24h --keep-weekly 4 --to offsite`,
		Flags: resultFlags(
			&cli.DurationFlag{Name: "every", Usage: "take a turn every `D`, such as 30m or 24h", DefaultText: "none"},
			&cli.StringFlag{Name: "to", Usage: "make backups, to the backup target `NAME`", DefaultText: "make snapshots"},
			&cli.Int64Flag{Name: "keep-last", Usage: "keep the newest `N`"},
			&cli.Int64Flag{Name: "keep-daily", Usage: "keep the last one of each of `N` days"},
			&cli.Int64Flag{Name: "keep-weekly", Usage: "keep the last one of each of `N` weeks"},
			&cli.DurationFlag{Name: "lock", Usage: "lock each snapshot for `D`, and keep it that long; see volume snapshot lock", DefaultText: "none"},
		),
		BashComplete: completeVolumes,
		Action:       endingSchedule(controlpb.BackupsClient.SetSchedule, "replaces"),
	}
}

func scheduleAction(call documentCall[*controlpb.ScheduleRequest]) cli.ActionFunc {
	return func(ctx *cli.Context) error {
		if err := checkLockFlag(ctx); err != nil {
			return err
		}
		return showDocument(ctx, &scheduleList{}, call, &controlpb.ScheduleRequest{
			Volume: ctx.Args().First(), Target: ctx.String("to"), EveryNs: int64(ctx.Duration("every")), LockNs: int64(ctx.Duration("lock")),
			KeepLast: ctx.Int64("keep-last"), KeepDaily: ctx.Int64("keep-daily"), KeepWeekly: ctx.Int64("keep-weekly"),
		})
	}
}

// endingSchedule is scheduleAction for a command that says which schedule it ends or replaces.
func endingSchedule(call documentCall[*controlpb.ScheduleRequest], verb string) cli.ActionFunc {
	return func(ctx *cli.Context) error {
		before, err := admin.OwnSchedules(ctx.Context, gatewayOf(ctx, "control"), ctx.Args().First())
		if errors.Is(err, backend.ErrUnreachable) { // The change would wait for the MDS a second time.
			return err
		}
		if err := scheduleAction(call)(ctx); err != nil {
			return err
		}
		after := admin.Schedules(ctx.Context, gatewayOf(ctx, "control"), ctx.Args().First())
		for _, s := range before {
			stays := slices.ContainsFunc(after, func(a api.Schedule) bool {
				return a.Volume == s.Volume && a.Target == s.Target && a.EverySeconds == s.EverySeconds && keepsText(a) == keepsText(s)
			})
			// For a tenant, --to nas means nas:TENANT.
			if !stays && strings.HasPrefix(s.Target+":", ctx.String("to")+":") && s.Volume == strings.TrimPrefix(ctx.Args().First(), "/") {
				say(ctx, "this %s the schedule that made %s every %s, and kept %s", verb, admin.Makes(s), durationText(time.Duration(s.EverySeconds)*time.Second), keepsText(s))
			}
		}
		return nil
	}
}

func keepsText(s api.Schedule) string {
	return fmt.Sprintf("%d last, %d daily, %d weekly", s.KeepLast, s.KeepDaily, s.KeepWeekly)
}

type scheduleList []api.Schedule

func (list scheduleList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Volume", "Makes", "Every", "Keeps", "Next", "Error"})
	for _, s := range list {
		if s.Paused {
			s.NextAt = "paused at a secondary"
		}
		keeps := keepsText(s)
		if s.LockSeconds > 0 {
			keeps += ", locked for " + durationText(time.Duration(s.LockSeconds)*time.Second)
		}
		if s.Inherited {
			keeps += ", as its directory"
		}
		t.AppendRow(table.Row{s.Volume, admin.Makes(s), time.Duration(s.EverySeconds) * time.Second, keeps, s.NextAt, s.Error})
	}
}

// inheritsSchedules reports whether the top directory of a volume has schedules.
func inheritsSchedules(ctx *cli.Context, volume string) bool {
	top := backend.TopDirectory(volume)
	return top != "" && slices.ContainsFunc(admin.Schedules(ctx.Context, gatewayOf(ctx, "control"), top+"/"), func(s api.Schedule) bool { return s.VolumeID == 0 })
}
