package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend/identity"
	"github.com/opencurve/curve-nbd/backend/mds/backup"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/admin"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
)

const (
	defaultBackupEvery = time.Hour
	defaultBackupKeep  = 24
)

func backupFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "backup-dir", Usage: "make backups of the metadata in `DIR`, on another disk", DefaultText: "no backups", EnvVars: cmdline.Env("backup-dir")},
		&cli.DurationFlag{Name: "backup-every", Usage: "make one every `D`", Value: defaultBackupEvery, EnvVars: cmdline.Env("backup-every")},
		&cli.IntFlag{Name: "backup-keep", Usage: "keep the last `N` backups", Value: defaultBackupKeep, EnvVars: cmdline.Env("backup-keep")},
	}
}

func mdsBackupCommand() *cli.Command {
	return &cli.Command{
		Name:      "backup",
		Usage:     "write the metadata of a cluster to a file",
		ArgsUsage: "FILE",
		Description: `Any MDS that answers will do, even if there is no majority. The file gets its name when
it is complete and on stable storage. Exit code 5 means that it exists.

   curve-nbd mds backup /backup/today.backup --mds 10.0.0.1:6700

An MDS makes backups by itself when it has --backup-dir.`,
		Flags: append([]cli.Flag{&cli.BoolFlag{Name: overwriteFlag, Usage: "write over what exists"}}, topologyFlags()...),
		Action: func(ctx *cli.Context) error {
			args, err := cmdline.Arguments(ctx, "FILE")
			if err != nil {
				return err
			}
			return withMDS(ctx, func(deadline context.Context, meta *remote.Meta) error {
				from, err := meta.MetadataSource(deadline)
				if err != nil {
					return err
				}
				working, stop := untilSignal(ctx)
				defer stop()
				of := backup.Description{Cluster: from.Cluster, Members: from.Members, At: time.Now().UTC()}
				size, err := backup.Write(args[0], ctx.Bool(overwriteFlag), of, func(w io.Writer) error { return from.Copy(working, w) })
				if err != nil {
					return err
				}
				fmt.Fprintf(ctx.App.ErrWriter, "backup of mds%d, %s, in %s\n", from.ID, plain.Size(size), args[0])
				return nil
			})
		},
	}
}

func mdsRestoreCommand() *cli.Command {
	return &cli.Command{
		Name:      "restore",
		Usage:     "make the directory of an MDS from a backup, when all MDS are lost",
		ArgsUsage: "FILE|DIR",
		Description: `Do this only when no MDS is left that could go on: one that has lost its disk joins the
others with an empty directory. Stop those that still run.

   curve-nbd mds restore /backup/today.backup --data-dir /var/lib/curve-mds
   curve-nbd mds --data-dir /var/lib/curve-mds --listen 10.0.0.1:6700
   curve-nbd mds accept-restore --mds 10.0.0.1:6700

Give the MDS an address that the chunkservers and gateways know, then have others join.
What was created after the backup is not there: new volumes, and parts of older ones that
were written for the first time. Gateways give back what they have open. The other
chunks are kept until you accept the restore.

DIR is the directory of an MDS that is stopped, such as the last one of three. It serves as
the backup, and its metadata stay as they are.`,
		Flags: append(linkFlags(),
			&cli.StringFlag{Name: "data-dir", Aliases: []string{"data"}, Usage: "put the metadata into `DIR`, which is new or empty", Value: defaultMDSDir, EnvVars: cmdline.Env("data-dir")},
			mdsFlag("make sure that no MDS runs at `ADDR`,... (HOST:PORT), beside those that the backup knows"),
			cmdline.ConfigFlag(),
		),
		Action: func(ctx *cli.Context) error {
			args, err := cmdline.Arguments(ctx, "FILE")
			if err != nil {
				return err
			}
			dir := ctx.String("data-dir")
			at, err := admin.RestoreMDS(ctx.Context, args[0], restoreOptions(ctx))
			if err != nil {
				return err
			}
			fmt.Fprintf(ctx.App.ErrWriter, "%s has the metadata of %s: start an MDS with it (curve-nbd mds --data-dir %s)\n", dir, at.Format(time.RFC3339), dir)
			fmt.Fprintln(ctx.App.ErrWriter, "access that was taken away since then is back: check `volume allowed`, and the access lists and CHAP secrets of iSCSI targets")
			fmt.Fprintln(ctx.App.ErrWriter, "restore on this machine only, and have other MDS --join")
			return nil
		},
	}
}

func restoreOptions(ctx *cli.Context) admin.RestoreOptions {
	links := func() (*identity.Links, error) { return commandLinks(ctx) }
	return admin.RestoreOptions{DataDir: ctx.String("data-dir"), MDS: ctx.StringSlice("mds"), Links: links, Notes: notesOf(ctx)}
}
