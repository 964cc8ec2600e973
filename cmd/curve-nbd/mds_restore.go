package main

import (
	"context"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/storage/mds/backup"
)

const (
	defaultBackupEvery = time.Hour
	defaultBackupKeep  = 24
)

func backupFlags() []cli.Flag {
	return []cli.Flag{
		optional[string]("backup-dir", "make backups of the metadata in `DIR`, on another disk", "with the package /var/lib/curve-nbd-backups, otherwise no backups"),
		setting("backup-every", defaultBackupEvery, "make one every `D`"),
		setting("backup-keep", defaultBackupKeep, "keep the last `N` backups"),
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
		Flags: topologyFlags(&cli.BoolFlag{Name: overwriteFlag, Usage: "write over what exists"}),
		Action: atMDS(func(ctx *cli.Context, deadline context.Context, meta *remote.Meta) error {
			from, err := meta.MetadataSource(deadline)
			if err != nil {
				return err
			}
			working, stop := untilSignal(ctx)
			defer stop()
			of := backup.Description{Cluster: from.Cluster, Members: from.Members, At: time.Now().UTC()}
			size, err := backup.Write(ctx.Args().First(), ctx.Bool(overwriteFlag), of, func(w io.Writer) error { return from.Copy(working, w) })
			return report(ctx, err, "backup of mds%d, %s, in %s", from.ID, plain.Size(size), ctx.Args().First())
		}),
	}
}

func mdsRestoreCommand() *cli.Command {
	return &cli.Command{
		Name:      "restore",
		Usage:     "make the directory of an MDS from a backup, when all MDS are lost",
		ArgsUsage: "FILE|DIR",
		Args:      true,
		Description: `Do this only when no MDS is left that could go on: one that has lost its disk joins the
others with an empty directory. Stop those that still run.

   curve-nbd mds restore /backup/today.backup --data-dir /var/lib/curve-mds
   curve-nbd mds --data-dir /var/lib/curve-mds --listen 10.0.0.1:6700
   curve-nbd mds accept-restore --mds 10.0.0.1:6700

Give the MDS an address that the chunkservers and gateways know, then have others join.
What was created after the backup is not there: new volumes, and parts of older ones that
were written for the first time. Gateways give back what they have open. The other
chunks are kept until you give them up.

DIR is the directory of an MDS that is stopped, such as the last one of three. It serves as
the backup, and its metadata stay as they are.`,
		Flags: append(linkFlags(),
			restoreDirFlag(), keyFileFlag(), storeKeyFlag(),
			mdsFlag("make sure that no MDS runs at `ADDR`,... (HOST:PORT), beside those that the backup knows"),
			cmdline.ConfigFlag(),
		),
		Action: func(ctx *cli.Context) error {
			args, err := cmdline.Arguments(ctx, "FILE")
			if err != nil {
				return err
			}
			dir := ctx.String("data-dir")
			var at time.Time
			err = withStoreKey(ctx, func() (err error) {
				at, err = admin.RestoreMDS(ctx.Context, args[0], restoreOptions(ctx))
				return err
			})
			if err != nil {
				return err
			}
			say(ctx, "%s has the metadata of %s: start an MDS with it, at an address that the cluster knows (curve-nbd mds --data-dir %s --listen HOST:PORT)", dir, at.Format(time.RFC3339), dir)
			say(ctx, "access that was taken away since then is back: check `volume allowed`, and the access lists and CHAP secrets of iSCSI targets")
			say(ctx, "locks and requirements of encryption from since then are gone: check `volume snapshot list` and `key status`")
			say(ctx, "restore on this machine only, and have other MDS --join")
			return nil
		},
	}
}

func restoreDirFlag() cli.Flag {
	return &cli.StringFlag{Name: "data-dir", Aliases: []string{"data"}, Usage: "put the metadata into `DIR`, which is new or empty", Value: defaultMDSDir, EnvVars: cmdline.Env("data-dir")}
}

func keyFileFlag() cli.Flag {
	return &cli.StringFlag{Name: "key-file", Usage: "add the keys in `FILE`, from \"key export\", to --store-key"}
}

// withStoreKey imports --key-file, restores the metadata, and then names the volumes for which a key is missing.
func withStoreKey(ctx *cli.Context, restore func() error) error {
	keys := pki.Config{Dir: ctx.String("tls-dir"), StoreKey: ctx.String("store-key")}.StoreKeys()
	if ctx.IsSet("key-file") {
		if err := admin.ImportKeys(keys, ctx.String("key-file")); err != nil {
			return err
		}
	}
	if err := restore(); err != nil {
		return err
	}
	return restoreOptions(ctx).NoteClosedVolumes(ctx.Context, keys)
}

func restoreOptions(ctx *cli.Context) admin.RestoreOptions {
	links := func() (*pki.Links, error) { return commandLinks(ctx) }
	return admin.RestoreOptions{DataDir: ctx.String("data-dir"), MDS: ctx.StringSlice("mds"), Links: links, Notes: notesOf(ctx)}
}

func mdsRebuildCommand() *cli.Command {
	return &cli.Command{
		Name:  "rebuild",
		Usage: "make the directory of an MDS from what the chunkservers know, when all MDS are lost",
		Description: `Some chunkservers keep a copy of the metadata, a few seconds old: names, sizes, and where
everything is. Name any that run; they know the others. Stop all MDS first.

   curve-nbd mds rebuild --chunkserver 10.0.0.2:6710 --dry-run
   curve-nbd mds rebuild --chunkserver 10.0.0.2:6710 --data-dir /var/lib/curve-mds
   curve-nbd mds --data-dir /var/lib/curve-mds --listen 10.0.0.1:6700
   curve-nbd mds accept-restore --mds 10.0.0.1:6700

Give the MDS an address that the chunkservers and gateways know, then have others join.
What was created in the last seconds may be missing. Its chunks are kept until you give
them up. If no chunkserver has a copy, use "mds restore" with a backup.`,
		Flags: append(linkFlags(),
			restoreDirFlag(), keyFileFlag(), storeKeyFlag(),
			optional[[]string]("chunkserver", "ask the chunkserver at `ADDR`,... (HOST:PORT), and all that it knows", ""),
			&cli.BoolFlag{Name: "dry-run", Usage: "only show which copies there are"},
			&cli.BoolFlag{Name: "before-restore", Usage: "take a copy from before a restore that nobody has accepted"},
			mdsFlag("make sure that no MDS runs at `ADDR`,... (HOST:PORT), beside those that the chunkservers know"),
			outputFlag(),
			cmdline.ConfigFlag(),
		),
		Action: rebuildMDS,
	}
}

func rebuildMDS(ctx *cli.Context) error {
	addresses := ctx.StringSlice("chunkserver")
	if len(addresses) == 0 {
		return plain.UsageErrorf("which chunkservers have the metadata? Name one that runs with --chunkserver HOST:PORT")
	}
	working, stop := untilSignal(ctx)
	defer stop()
	links, err := commandLinks(ctx)
	if err != nil {
		return err
	}
	copies := remote.FindCopies(working, addresses, links.Dial(pki.Chunkserver))
	for _, address := range slices.Sorted(maps.Keys(copies.Silent)) {
		say(ctx, "no answer: %v", copies.Silent[address])
	}
	if ctx.Bool("dry-run") && len(copies.Found) > 0 {
		return show(ctx, copiesOf(copies.Found))
	}
	var c remote.MetadataCopy
	err = withStoreKey(ctx, func() (err error) {
		c, err = admin.RebuildMDS(working, addresses, copies, ctx.Bool("before-restore"), restoreOptions(ctx))
		return err
	})
	if err == nil {
		say(ctx, "%s has the metadata of %s, with %d volumes, from %s: start an MDS with it, at an address that the cluster knows (curve-nbd mds --data-dir %[1]s --listen HOST:PORT)",
			ctx.String("data-dir"), c.At.Format(time.RFC3339), c.Volumes, c.Server.Name())
	}
	return err
}

// metadataCopies are copies of the metadata, the newest first.
type metadataCopies []metadataCopy

type metadataCopy struct {
	Chunkserver string    `json:"chunkserver"`
	Address     string    `json:"address"`
	At          time.Time `json:"at"`
	Volumes     int64     `json:"volumes"`
	Changes     uint64    `json:"changes"`
	// BeforeRestore: nobody has accepted the restore that took its place.
	BeforeRestore bool `json:"before_restore"`
}

func copiesOf(found []remote.MetadataCopy) metadataCopies {
	list := make(metadataCopies, len(found))
	for i, c := range found {
		list[i] = metadataCopy{c.Server.Name(), c.Address, c.At, c.Volumes, c.Progress.Index, c.Replaced}
	}
	return list
}

func (list metadataCopies) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Chunkserver", "Address", "Copy of", "Volumes", "Changes", "Remark"})
	for _, c := range list {
		remark := "-"
		if c.BeforeRestore {
			remark = "before a restore"
		}
		t.AppendRow(table.Row{c.Chunkserver, c.Address, c.At.Format(time.RFC3339), c.Volumes, c.Changes, remark})
	}
}
