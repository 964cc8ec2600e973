package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"
	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/backup/objects"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
)

func backupCommand() *cli.Command {
	return &cli.Command{
		Name:  "backup",
		Usage: "copy volumes to S3 or a directory, and back",
		Description: `A backup is a copy of a snapshot that outlives the machine or the cluster. Later
backups send only what has changed, yet each can be restored or removed on its own.

A PLACE is s3://BUCKET/PREFIX, a directory such as ./backups, or the name of a backup
target. For S3, set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and, unless it is
Amazon's, AWS_ENDPOINT_URL, or use a profile of the AWS tools. A BACKUP is
VOLUME/latest, VOLUME/SNAPSHOT, or a name from the list.

   curve-nbd backup create pg-data@monday --to s3://bucket/prefix --key-file backup.key
   curve-nbd backup restore s3://bucket/prefix pg-data/latest pg-data-2 --key-file backup.key`,
		Subcommands: []*cli.Command{
			backupCreateCommand(),
			backupListCommand(),
			backupRestoreCommand(),
			backupAbandonCommand(),
			backupVerifyCommand(),
			backupRmCommand(),
			backupPruneCommand(),
			backupTargetCommand(),
		},
	}
}

func backupCreateCommand() *cli.Command {
	return &cli.Command{
		Name:      "create",
		Usage:     "back up a volume or a snapshot",
		ArgsUsage: "VOLUME[@SNAPSHOT]",
		Description: `The volume may be in use. Without @SNAPSHOT it gets a snapshot backup-..., which stays
until the next backup. While the last backup's snapshot exists, only changes are read.
The first backup to a place decides whether all are encrypted there. On S3 it needs
--key-file or --no-encryption.

   curve-nbd backup create pg-data --to /mnt/backups
   curve-nbd backup create pg-data@monday --to s3://bucket/prefix --key-file backup.key`,
		Flags: slices.Concat([]cli.Flag{
			&cli.StringFlag{Name: "to", Usage: "keep it in `PLACE`: s3://BUCKET/PREFIX, a directory, or a backup target"},
			&cli.BoolFlag{Name: "freeze", Usage: "freeze the file systems on the volume while its snapshot is made"},
			noEncryptionFlag(), plaintextFlag("back up an encrypted volume to a place without a key"),
		}, placeFlags(), taskFlags()),
		BashComplete: completeVolumes,
		Action: func(ctx *cli.Context) error {
			if ctx.String("to") == "" {
				return plain.UsageErrorf("give --to with s3://BUCKET/PREFIX, a directory, or a backup target")
			}
			place, err := backupPlace(ctx, ctx.String("to"))
			if err != nil {
				return err
			}
			place.Plaintext = ctx.Bool("plaintext")
			start := backupRequest(controlpb.BackupsClient.CreateBackup, &controlpb.CreateBackupRequest{Place: place, VolumeOrSnapshot: ctx.Args().First()})
			return showTask(ctx, &backupView{}, func() (*controlpb.Task, error) {
				return admin.StartBackup(ctx.Context, gatewayOf(ctx, "control"), ctx.Args().First(), ctx.Bool("freeze"), start)
			})
		},
	}
}

func backupListCommand() *cli.Command {
	return &cli.Command{
		Name:      "list",
		Aliases:   []string{"ls"},
		Usage:     "list the backups in a place, oldest first",
		ArgsUsage: "PLACE [VOLUME]",
		Description: `VOLUME may also be a snapshot, or a directory with a slash at its end.
Data is what a restore copies. Added is what the backup has sent, after compression.

   curve-nbd backup list s3://bucket/prefix pg-data`,
		Flags: resultFlags(append(placeFlags(), asOfFlag())...),
		Action: atPlace(func(ctx *cli.Context, place *controlpb.BackupPlace) error {
			var list backupList
			var advice string
			err := attend(ctx, "backup-list", func(work context.Context, gw *control.Client) error {
				answer, err := gw.Backups().ListBackups(work, &controlpb.ListBackupsRequest{Place: place, Volume: ctx.Args().Get(1)})
				if err != nil {
					return err
				}
				advice = answer.Advice
				return json.Unmarshal(answer.Json, &list)
			})
			if advice != "" {
				defer say(ctx, "%s", advice)
			}
			return showOrFail(ctx, list, err)
		}),
	}
}

func backupRestoreCommand() *cli.Command {
	return &cli.Command{
		Name:      "restore",
		Usage:     "make a new volume from a backup",
		ArgsUsage: "PLACE BACKUP NAME",
		Description: `Any gateway can do it that has the credentials and the key. The volume gets its name
when all data is copied and checked. BACKUP is VOLUME/latest, VOLUME/SNAPSHOT, or a
name from the list.

With --lazy the command returns at once, and the volume can be used. It reads from the
backup what the task has not copied yet. If the task ends early, repeat the command.

   curve-nbd backup restore s3://bucket/prefix pg-data/latest pg-data-2
   curve-nbd backup restore s3://bucket/prefix pg-data/latest pg-data-3 --lazy
   curve-nbd backup restore /mnt/backups pg-data/monday old --key-file backup.key`,
		Flags: slices.Concat([]cli.Flag{
			&cli.BoolFlag{Name: "lazy", Usage: "let clients use the volume while it is restored; implies --detach"},
			&cli.BoolFlag{Name: "skip-damaged", Usage: "leave zeros where the backup is damaged, list those ranges, and exit with 7"},
			volumePoolFlag(backend.DefaultPool), asOfFlag(), encryptFlag(), plaintextFlag("restore an encrypted volume as a plain one"),
		}, placeFlags(), taskFlags()),
		Action: atPlace(func(ctx *cli.Context, place *controlpb.BackupPlace) error {
			if ctx.Bool("lazy") {
				if err := ctx.Set("detach", "true"); err != nil {
					return err
				}
			}
			pool, err := chosenPool(ctx, gatewayOf(ctx, "control"))
			if err == nil {
				err = withGateway(ctx, func(deadline context.Context, gw *control.Client) error {
					return gw.CheckEncryptionIf(deadline, ctx.Bool("encrypt"))
				})
			}
			if err != nil {
				return err
			}
			var restored restoredView
			err = runTask(ctx, &restored, backupRequest(controlpb.BackupsClient.RestoreBackup, &controlpb.RestoreBackupRequest{
				Place: place, Backup: ctx.Args().Get(1), Volume: ctx.Args().Get(2), SkipDamaged: ctx.Bool("skip-damaged"), Lazy: ctx.Bool("lazy"), Pool: pool,
				Encrypt: ctx.Bool("encrypt"), Plaintext: ctx.Bool("plaintext"),
			}))
			if strings.HasSuffix(restored.Backup, "-auto") && !inheritsSchedules(ctx, restored.Volume) {
				say(ctx, "a schedule has made this backup, but %s has none: `volume schedule set` adds one", plain.Name(restored.Volume))
			}
			return err
		}),
	}
}

func backupAbandonCommand() *cli.Command {
	return &cli.Command{
		Name:      "abandon",
		Usage:     "keep a volume whose backup was lost during a lazy restore",
		ArgsUsage: "NAME",
		Description: `The volume keeps what was copied and what clients have written. All else is zeros from
now on, for good: check its file system. Close the volume and cancel its task first.
This also ends a lazy import whose source is lost.

   curve-nbd backup abandon pg-data-3 --yes`,
		Flags:        resultFlags(&cli.BoolFlag{Name: "yes", Usage: "give up what was not copied"}),
		BashComplete: completeVolumes,
		Action: func(ctx *cli.Context) error {
			if !ctx.Bool("yes") {
				return plain.UsageErrorf("this turns all that was not copied into zeros: if the backup is lost for good, add --yes")
			}
			return showDocument(ctx, &volumeView{}, controlpb.BackupsClient.AbandonBackup, &controlpb.AbandonBackupRequest{Volume: ctx.Args().First()})
		},
	}
}

// skippedError is for a restore that has ended with zeros in place of damage; nil for all other tasks.
func skippedError(t *controlpb.Task) error {
	var made restoredView
	if json.Unmarshal(t.ResultJson, &made) != nil || made.SkippedBytes == 0 {
		return nil
	}
	return fmt.Errorf("%w: %s has zeros in place of %s: check its file system; `curve-nbd task wait %s -o json` lists the ranges",
		errDegraded, made.Volume, plain.Size(made.SkippedBytes), t.Id)
}

func backupVerifyCommand() *cli.Command {
	return &cli.Command{
		Name:      "verify",
		Usage:     "check that backups are intact",
		ArgsUsage: "PLACE [BACKUP]",
		Description: `Checks that all objects of a backup, or of all backups, are there. If it finds damage,
it names backups and ranges, and fails. The next backup sends that data again.

   curve-nbd backup verify s3://bucket/prefix
   curve-nbd backup verify s3://bucket/prefix pg-data/latest --data`,
		Flags: slices.Concat([]cli.Flag{&cli.BoolFlag{Name: "data", Usage: "download and check every byte"}, asOfFlag()}, placeFlags(), taskFlags()),
		Action: atPlace(func(ctx *cli.Context, place *controlpb.BackupPlace) error {
			return runTask(ctx, &verifiedView{}, backupRequest(controlpb.BackupsClient.VerifyBackups, &controlpb.VerifyBackupsRequest{Place: place, Backup: ctx.Args().Get(1), Data: ctx.Bool("data")}))
		}),
	}
}

func backupRmCommand() *cli.Command {
	return &cli.Command{
		Name:      "rm",
		Usage:     "remove a backup",
		ArgsUsage: "PLACE BACKUP",
		Description: `Removes a backup. Only a bucket with versions still has it then, for --as-of.
All others stay complete. The space comes back with prune.

   curve-nbd backup rm s3://bucket/prefix pg-data/monday`,
		Flags: resultFlags(placeFlags()...),
		Action: atPlace(func(ctx *cli.Context, place *controlpb.BackupPlace) error {
			err := showDocument(ctx, &backupView{}, controlpb.BackupsClient.RemoveBackup, &controlpb.RemoveBackupRequest{Place: place, Backup: ctx.Args().Get(1)})
			return report(ctx, err, "removed: `curve-nbd backup prune` frees its space")
		}),
	}
}

func backupPruneCommand() *cli.Command {
	return &cli.Command{
		Name:      "prune",
		Usage:     "delete the data that no backup needs",
		ArgsUsage: "PLACE",
		Description: `Frees what removed and interrupted backups have left. It removes no backup. It skips
volumes that are being backed up, and those of other clusters and data directories.

   curve-nbd backup prune s3://bucket/prefix`,
		Flags: slices.Concat([]cli.Flag{
			&cli.BoolFlag{Name: "all-clusters", Usage: "prune for other clusters too; none of them may make a backup meanwhile"},
		}, placeFlags(), taskFlags()),
		Action: atPlace(func(ctx *cli.Context, place *controlpb.BackupPlace) error {
			var pruned prunedView
			err := runTask(ctx, &pruned, backupRequest(controlpb.BackupsClient.PruneBackups, &controlpb.PruneBackupsRequest{Place: place, AllClusters: ctx.Bool("all-clusters")}))
			warnOfRetention(ctx, pruned.Retention)
			return err
		}),
	}
}

// warnOfRetention explains api.Pruned.Retention.
func warnOfRetention(ctx *cli.Context, retention string) {
	if retention != "" {
		say(ctx, "warning: the bucket keeps old versions, so prune frees no space by itself: it needs a lifecycle rule that expires noncurrent versions")
	}
	if retention == string(objects.Locked) {
		say(ctx, "warning: the bucket has object lock: no version expires before its retention ends")
	}
}

// atPlace is the action of a command that has an argument PLACE.
func atPlace(do func(*cli.Context, *controlpb.BackupPlace) error) cli.ActionFunc {
	return func(ctx *cli.Context) error {
		place, err := backupPlace(ctx, ctx.Args().Get(slices.Index(strings.Fields(ctx.Command.ArgsUsage), "PLACE")))
		if err != nil {
			return err
		}
		return do(ctx, place)
	}
}

// backupRequest is a call that starts a task of the service for backups.
func backupRequest[R any](method func(controlpb.BackupsClient, context.Context, R, ...grpc.CallOption) (*controlpb.Task, error), req R) admin.TaskCall {
	return func(deadline context.Context, gw *control.Client) (*controlpb.Task, error) {
		return method(gw.Backups(), deadline, req)
	}
}

// documentCall is a method of controlpb.BackupsClient.
type documentCall[R any] func(controlpb.BackupsClient, context.Context, R, ...grpc.CallOption) (*controlpb.Document, error)

// showDocument makes a call, decodes the answer into the pointer view, and shows it.
func showDocument[R any](ctx *cli.Context, view render.Result, call documentCall[R], req R) error {
	return withGateway(ctx, func(deadline context.Context, gw *control.Client) error {
		answer, err := call(gw.Backups(), deadline, req)
		if err == nil {
			err = json.Unmarshal(answer.Json, view)
		}
		return showOrFail(ctx, view, err)
	})
}

type (
	backupList   []api.Backup
	backupView   api.Backup
	restoredView api.Restored
	verifiedView api.Verified
	prunedView   api.Pruned
)

func (list backupList) Table(t table.Writer) {
	header := table.Row{"Backup", "Snapshot", "Size", "Data", "Added"}
	if slices.ContainsFunc(list, func(b api.Backup) bool { return b.LockedUntil != "" || b.WhyUnlocked != "" }) {
		header = append(header, "Locked until")
	}
	t.AppendHeader(header)
	for _, b := range list {
		row := table.Row{plain.Name(b.Name), plain.Name(b.Snapshot), plain.Size(b.SizeBytes), plain.Size(b.DataBytes), plain.Size(b.AddedBytes), cmp.Or(b.LockedUntil, "not locked")}
		if b.Unreadable {
			row = table.Row{b.Name, "(damaged)", "", "", "", ""}
		}
		t.AppendRow(row[:len(header)])
	}
}

func (v backupView) Table(t table.Writer) {
	backupList{api.Backup(v)}.Table(t)
	if v.WhyAllRead != "" {
		t.SetCaption("All data was read, as %s.", v.WhyAllRead)
	}
}

func (v restoredView) Table(t table.Writer) {
	var skipped []string
	for _, r := range v.Skipped {
		skipped = append(skipped, fmt.Sprintf("%d bytes at %d", r.Length, r.Offset))
	}
	t.AppendHeader(table.Row{"Volume", "Size", "Restored from", "Skipped"})
	t.AppendRow(table.Row{v.Volume, plain.Size(v.SizeBytes), plain.Name(v.Backup), cmp.Or(strings.Join(skipped, "\n"), "nothing")})
}

func (v verifiedView) Table(t table.Writer) {
	checked := "that all objects are there"
	if v.Data {
		checked = "every byte"
	}
	t.AppendHeader(table.Row{"Intact backups", "Checked"})
	t.AppendRow(table.Row{v.Backups, checked})
}

func (v prunedView) Table(t table.Writer) {
	freed := plain.Size(v.FreedBytes)
	if v.RetainedBytes > 0 {
		freed += fmt.Sprintf(" (%s stay as old versions)", plain.Size(v.RetainedBytes))
	}
	t.AppendHeader(table.Row{"Deleted objects", "Freed", "Skipped volumes"})
	t.AppendRow(table.Row{v.Objects, freed, fmt.Sprintf("%d busy, %d of other clusters", v.BusyVolumes, v.ForeignVolumes)})
}
