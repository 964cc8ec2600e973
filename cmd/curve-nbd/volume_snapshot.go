package main

import (
	"context"
	"fmt"
	"os"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/gateway/volumetask"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/nbd/kernel"
	"github.com/opencurve/curve-nbd/operate/admin"
)

func volumeSnapshotCommand() *cli.Command {
	return &cli.Command{
		Name:  "snapshot",
		Usage: "keep what a volume holds now",
		Description: `A snapshot shows for ever what its volume was at one moment. It takes no space
until the volume changes. It is a read-only export of the name VOLUME@SNAPSHOT.

On CurveBS a volume has one such snapshot at a time. With serve --curve-snapshot-server, a
snapshot is instead a copy in S3, of one volume, without --freeze and diff, and can be read
only through a clone.

   curve-nbd volume snapshot create pg-data@monday
   curve-nbd volume export pg-data@monday monday.qcow2`,
		Subcommands: []*cli.Command{
			snapshotCreateCommand(),
			snapshotListCommand(),
			snapshotDiffCommand(),
			snapshotRollbackCommand(),
			snapshotLockCommand(),
			snapshotRmCommand(),
		},
	}
}

func snapshotCreateCommand() *cli.Command {
	return &cli.Command{
		Name:      "create",
		Usage:     "make a snapshot, of several volumes at one moment",
		ArgsUsage: "VOLUME@SNAPSHOT ...",
		Args:      true,
		Description: `The volumes may be in use. A snapshot is what a power cut at that moment would have
left: it has all that was acknowledged, and file systems and databases recover from it.
On a cluster, any gateway can make it, and writes wait for a moment meanwhile.

With --freeze, the file systems on the volumes are written out and stand still
meanwhile, for 10 s at most. The snapshot then has what programs have not synced too.
The volumes must be mapped by this gateway and mounted, and you must be root.

   curve-nbd volume snapshot create pg-data@monday
   curve-nbd volume snapshot create pg-data@monday db/logs@monday
   curve-nbd volume snapshot create pg-data@clean --freeze`,
		Flags: resultFlags(
			&cli.BoolFlag{Name: "freeze", Usage: "freeze the file systems on the volumes meanwhile"},
			&cli.DurationFlag{Name: "lock", Usage: "let nobody remove it for `D`; see volume snapshot lock", DefaultText: "none"},
		),
		BashComplete: completeVolumes,
		Action:       createSnapshots,
	}
}

func createSnapshots(ctx *cli.Context) error {
	names := ctx.Args().Slice()
	if len(names) == 0 {
		_, err := cmdline.Arguments(ctx, "VOLUME@SNAPSHOT")
		return err
	}
	if err := checkLockFlag(ctx); err != nil {
		return err
	}
	made, err := admin.CreateSnapshots(ctx.Context, gatewayOf(ctx, "control"), names, ctx.Bool("freeze"))
	if err == nil && ctx.IsSet("lock") {
		if made, err = lockSnapshots(ctx, names, ctx.Duration("lock")); err != nil {
			err = fmt.Errorf("the snapshots are made, but need `volume snapshot lock`: %w", err)
		}
	}
	return showOrFail(ctx, snapshotList(api.VolumesOf(made)), err)
}

func snapshotListCommand() *cli.Command {
	return &cli.Command{
		Name:      "list",
		Aliases:   []string{"ls"},
		Usage:     "list snapshots, oldest first",
		ArgsUsage: "[VOLUME]",
		Args:      true,
		Description: `Lists the snapshots of a volume, or of all.

   curve-nbd volume snapshot list pg-data
   curve-nbd volume snapshot list -o json`,
		Flags:        resultFlags(),
		BashComplete: completeVolumes,
		Action: atMostOneArgument(func(ctx *cli.Context) error {
			found, err := admin.Snapshots(ctx.Context, gatewayOf(ctx, "control"), ctx.Args().First())
			return showOrFail(ctx, snapshotList(api.VolumesOf(found)), err)
		}),
	}
}

func snapshotRollbackCommand() *cli.Command {
	return &cli.Command{
		Name:      "rollback",
		Usage:     "put a volume back to what a snapshot shows",
		ArgsUsage: "VOLUME@SNAPSHOT",
		Description: `Undoes what has changed since the snapshot. All snapshots stay, and a new one,
before-rollback-TIME, keeps what the volume holds now. The volume keeps its size.
Fails with exit code 4 while a client is attached. It is a task, and goes on after Ctrl-C
or a crash. If you cancel it, the volume cannot be opened until you roll it back
again, to any snapshot. On CurveBS a cancelled rollback has changed nothing, and the
volume must not be an iSCSI unit, as it gets a new ID.

   curve-nbd volume snapshot rollback pg-data@monday`,
		Flags:        taskFlags(&cli.BoolFlag{Name: "discard", Usage: "make no snapshot of what the volume holds now"}),
		BashComplete: completeSnapshots,
		Action:       rollBack,
	}
}

func rollBack(ctx *cli.Context) error {
	return runTask(ctx, new(rolledBack), func(deadline context.Context, gw *control.Client) (*controlpb.Task, error) {
		t, err := gw.Layers().StartRollback(deadline, &controlpb.StartRollbackRequest{Snapshot: ctx.Args().First(), Discard: ctx.Bool("discard")})
		if err == nil {
			noteUnseen(deadline, ctx, gw)
		}
		return t, err
	})
}

type rolledBack volumetask.RolledBack

func (r rolledBack) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Rolled back to", "To undo it, roll back to"})
	t.AppendRow(table.Row{r.Snapshot, r.Kept})
}

func snapshotRmCommand() *cli.Command {
	return &cli.Command{
		Name:      "rm",
		Usage:     "remove a snapshot",
		ArgsUsage: "VOLUME@SNAPSHOT",
		Description: `Removes a snapshot for good. The space that only it needed comes back in the
background, once no clone reads from it. Fails with exit code 4 while a client
has it open, or while it is locked.

   curve-nbd volume snapshot rm pg-data@monday`,
		Flags:        resultFlags(&cli.BoolFlag{Name: "force", Usage: "remove it although a lazy copy may still need it"}),
		BashComplete: completeSnapshots,
		Action: atGateway(func(ctx *cli.Context, deadline context.Context, gw *control.Client) error {
			if pairing.IsPin(ctx.Args().First()) && !ctx.Bool("force") {
				return fmt.Errorf("%w: a lazy copy in another store reads this snapshot, and removes it when it is done; if that copy was given up, add --force", backend.ErrBusy)
			}
			removed, err := gw.RemoveSnapshot(deadline, ctx.Args().First())
			if err != nil {
				return err
			}
			say(ctx, "removed %s%s", removed.Name, keptForClones(removed))
			return showToPrograms(ctx, viewOf(removed))
		}),
	}
}

// snapshotList is snapshots as a table.
type snapshotList []api.Volume

func (list snapshotList) Table(t table.Writer) {
	withLock := lockColumn(list)
	t.AppendHeader(withLock(table.Row{"Snapshot", "Size", "Created", "Clones"}, "Locked until"))
	for _, s := range list {
		size := plain.Size(s.SizeBytes)
		if s.Bookmark {
			size = "bookmark"
		}
		t.AppendRow(withLock(table.Row{s.Name, size, s.CreatedAt, s.Clones}, s.LockedUntil))
	}
}

func holdFrozenCommand() *cli.Command {
	return &cli.Command{
		Name: "hold-frozen", Hidden: true, ArgsUsage: "MOUNTPOINT ...",
		Args:  true,
		Usage: "keep file systems frozen for a snapshot",
		Description: `Started by volume snapshot create --freeze, which passes the file systems as
descriptors 3 and up. Thaws them when its input ends, or after 10 s.

   curve-nbd hold-frozen /mnt/data`,
		Action: func(ctx *cli.Context) error {
			return kernel.HoldFrozen(ctx.Args().Slice(), os.Stdin, ctx.App.Writer)
		},
	}
}

func snapshotDiffCommand() *cli.Command {
	return &cli.Command{
		Name:      "diff",
		Usage:     "list what has changed since a snapshot",
		ArgsUsage: "VOLUME@SNAPSHOT [VOLUME@LATER]",
		Description: `Lists the ranges of bytes that were written or trimmed after a snapshot, up to a
later one or up to now. It counts in blocks of 4 KiB, on CurveBS in chunks, and reads
no data. NBD clients get the same from the meta context qemu:dirty-bitmap:SNAPSHOT.

   curve-nbd volume snapshot diff pg-data@monday
   curve-nbd volume snapshot diff pg-data@monday pg-data@tuesday -o json`,
		Flags:        resultFlags(),
		BashComplete: completeSnapshots,
		Action:       diffSnapshot,
	}
}

func diffSnapshot(ctx *cli.Context) error {
	diff, err := admin.Diff(ctx.Context, gatewayOf(ctx, "control"), ctx.Args().First(), ctx.Args().Get(1))
	return showOrFail(ctx, diffView(diff), err)
}

type diffView api.Diff

func (d diffView) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Offset", "Length"})
	for _, r := range d.Ranges {
		t.AppendRow(table.Row{r.Offset, r.Length})
	}
	t.AppendRow(table.Row{"in all", plain.Size(d.ChangedBytes)})
}
