package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/identity"
	"github.com/opencurve/curve-nbd/backend/mds/backup"
	"github.com/opencurve/curve-nbd/backend/mds/replicated"
	metastore "github.com/opencurve/curve-nbd/backend/mds/store"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/endpoint"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
)

const (
	defaultBackupEvery = time.Hour
	defaultBackupKeep  = 24
	// livingTimeout is how long a restore waits for an MDS of the cluster to answer: there should
	// be none.
	livingTimeout = 2 * time.Second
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
			restore := restoreBackup
			if info, err := os.Stat(args[0]); err == nil && info.IsDir() {
				restore = restoreDirectory
			}
			at, err := restore(ctx, args[0], filepath.Join(dir, replicated.FileName))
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

// restoreBackup makes the metadata file path from a backup, and says when that was made.
func restoreBackup(ctx *cli.Context, file, path string) (at time.Time, err error) {
	b, err := backup.Open(file)
	if err != nil {
		return at, err
	}
	defer b.Close()
	if err := checkNoneLives(ctx, b.Cluster, b.Members); err != nil {
		return at, err
	}
	return b.At, backup.Restore(b, path, time.Now())
}

// restoreDirectory is restoreBackup for the directory of an MDS.
func restoreDirectory(ctx *cli.Context, dir, path string) (at time.Time, err error) {
	file := filepath.Join(dir, replicated.FileName)
	info, err := os.Stat(file)
	if err != nil {
		return at, fmt.Errorf("%w: %v: give a backup, or the directory of an MDS", backend.ErrInvalid, err)
	}
	state, err := metastore.OpenState(file)
	if err != nil {
		return at, err
	}
	defer state.Close()
	if err := checkAbandoned(ctx, state); err != nil {
		return at, err
	}
	return info.ModTime(), backup.RestoreCopy(info.ModTime(), path, time.Now(), func(w io.Writer) error {
		_, err := state.WriteTo(w)
		return err
	})
}

// checkAbandoned is checkNoneLives for a metadata file. It names no MDS, but its chunkservers do.
func checkAbandoned(ctx *cli.Context, state *metastore.State) error {
	var cluster string
	var addresses []string
	err := state.View(ctx.Context, func(tx metastore.Txn) error {
		servers, err := metastore.Servers(tx)
		for _, s := range servers {
			addresses = append(addresses, s.Address)
		}
		if err == nil {
			cluster, err = metastore.ClusterID(tx)
		}
		return err
	})
	if err != nil {
		return err
	}
	links, err := commandLinks(ctx)
	if err != nil {
		return err
	}
	dial := links.Dial(identity.Chunkserver)
	copies := remote.FindCopies(ctx.Context, addresses, dial)
	if err := checkNoneLives(ctx, cluster, copies.MDS); err != nil {
		return err
	}
	return awaitSilence(ctx.Context, ctx.App.ErrWriter, addresses, dial, copies)
}

// checkNoneLives refuses to restore the metadata of a cluster that has an MDS: there would be two
// truths.
func checkNoneLives(ctx *cli.Context, cluster string, members []string) error {
	given := ctx.StringSlice("mds")
	if err := endpoint.CheckMDS(given); err != nil {
		return err
	}
	for _, address := range slices.Compact(slices.Sorted(slices.Values(slices.Concat(given, members)))) {
		if err := checkCanAsk(ctx, address); err != nil {
			return err
		}
		meta, err := dialMeta(ctx, []string{address})
		if err != nil {
			continue // nobody can have this address
		}
		asking, cancel := context.WithTimeout(ctx.Context, livingTimeout)
		source, err := meta.MetadataSource(asking)
		cancel()
		if err := errors.Join(err, meta.Close()); err == nil && source.Cluster == cluster {
			return fmt.Errorf("%w: mds%d of this cluster runs at %s: to add an MDS, start one with --join %s; to go back to a copy, stop all MDS first",
				backend.ErrBusy, source.ID, source.Address, source.Address)
		}
	}
	return nil
}

// checkCanAsk refuses where a server listens that this machine has no certificate for: it may be an MDS.
func checkCanAsk(ctx *cli.Context, address string) error {
	asking, cancel := context.WithTimeout(ctx.Context, livingTimeout)
	defer cancel()
	if endpoint.AnyMDSListens(asking, []string{address}) != nil {
		return nil
	}
	links, err := commandLinks(ctx)
	if links != nil {
		var conn net.Conn
		if conn, err = links.Dial(identity.MDS)(asking, address); err == nil {
			conn.Close()
		}
	}
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: an MDS of this cluster may run at %s (%v): stop it; if it is something else, use --tls off", backend.ErrBusy, address, err)
}
