package main

import (
	"cmp"
	"context"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/storage/mds"
)

func snapshotLockCommand() *cli.Command {
	return &cli.Command{
		Name:      "lock",
		Usage:     "keep everybody from removing a snapshot for some time",
		ArgsUsage: "VOLUME@SNAPSHOT ...",
		Args:      true,
		Description: `Until the lock ends, nobody can remove the snapshot, or purge or move its volume.
A lock can be extended, but never shortened. Time counts only while the MDS runs,
or without a cluster the gateway.

   curve-nbd volume snapshot lock pg-data@monday --for 7d`,
		Flags:        resultFlags(&cli.DurationFlag{Name: "for", Usage: "lock it for `D` from now on", DefaultText: "none"}),
		BashComplete: completeSnapshots,
		Action: func(ctx *cli.Context) error {
			if !ctx.Args().Present() {
				_, err := cmdline.Arguments(ctx, "VOLUME@SNAPSHOT")
				return err
			} else if !ctx.IsSet("for") {
				return plain.UsageErrorf("say for how long, such as --for 48h")
			}
			locked, err := lockSnapshots(ctx, ctx.Args().Slice(), ctx.Duration("for"))
			return showOrFail(ctx, snapshotList(api.VolumesOf(locked)), err)
		},
	}
}

func lockSnapshots(ctx *cli.Context, names []string, d time.Duration) ([]backend.VolumeInfo, error) {
	return admin.Call(ctx.Context, gatewayOf(ctx, "control"), func(deadline context.Context, gw *control.Client) ([]backend.VolumeInfo, error) {
		return gw.LockSnapshots(deadline, names, d)
	})
}

// checkLockFlag fails, before anything is made, if --lock cannot be granted. A gateway of 0.5.0 would ignore the flag.
func checkLockFlag(ctx *cli.Context) (err error) {
	if ctx.IsSet("lock") {
		_, err = lockSnapshots(ctx, nil, ctx.Duration("lock"))
	}
	return err
}

// lockColumn returns a function that adds a cell to a row, if anything in the list is locked.
func lockColumn(list []api.Volume) func(row table.Row, cell string) table.Row {
	return optionalColumn(list, func(v api.Volume) bool { return v.LockedUntil != "" })
}

func maxLockFlag() cli.Flag {
	return setting("max-lock", mds.DefaultMaxLock, "lock snapshots for at most `D`; 0 allows no locks")
}

// maxLock reads --max-lock as mds.Options has it.
func maxLock(ctx *cli.Context) time.Duration { return cmp.Or(ctx.Duration("max-lock"), -1) }
