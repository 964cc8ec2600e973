package main

import (
	"context"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/daemon"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
)

const (
	defaultMDSDir   = "./mds"
	defaultLeaseTTL = 10 * time.Second

	defaultReplicas = 3
)

func mdsCommand() *cli.Command {
	return &cli.Command{
		Name:      "mds",
		Usage:     "run a metadata server (MDS) of a cluster; list them, move the leadership, remove one",
		UsageText: "curve-nbd mds [command options]\n   curve-nbd mds list|transfer|remove [command options] ...",
		Description: `Alone, it runs an MDS: it keeps names, sizes, who has which volume open, and which
chunkservers hold what, until SIGTERM. Volumes that are open go on without it.

   curve-nbd mds --data-dir /var/lib/curve-mds --listen 10.0.0.1:6700
   curve-nbd mds --listen 127.0.0.1:0 --min-servers 1 --replicas 1   # a scratch one

Run three, and the cluster survives the loss of any one, with its disk. One leads, and
another takes over if it fails. Give all three the same options but for the addresses:

   curve-nbd mds --data-dir /var/lib/curve-mds --listen 10.0.0.2:6700 \
      --join 10.0.0.1:6700 --token FILE
   curve-nbd mds --data-dir /var/lib/curve-mds --listen 10.0.0.3:6700 \
      --join 10.0.0.1:6700 --token FILE
   curve-nbd serve --mds 10.0.0.1:6700,10.0.0.2:6700,10.0.0.3:6700 ...
   curve-nbd mds list --mds 10.0.0.1:6700

A second one copies all metadata but has no vote before a third joins: two would stand
still when either fails. Copysets are made as soon as --min-servers chunkservers have
joined. On another machine than the first MDS, its first start needs --token FILE: see
curve-nbd token create.`,
		Flags:  slices.Concat(mdsFlags(), linkFlags(), []cli.Flag{storeKeyFlag()}, backupFlags(), logFlags()),
		Action: runMDS,
		Subcommands: []*cli.Command{
			mdsInitCommand(),
			mdsListCommand(),
			mdsTransferCommand(),
			mdsRemoveCommand(),
			mdsBackupCommand(),
			mdsRebuildCommand(),
			mdsRestoreCommand(),
			mdsAcceptRestoreCommand(),
		},
	}
}

func mdsFlags() []cli.Flag {
	return []cli.Flag{
		setting("data-dir", defaultMDSDir, "keep the metadata in `DIR`"),
		setting("listen", endpoint.DefaultMDS, "serve on `HOST:PORT`"),
		optional[string]("advertise", "tell clients and the other MDS to connect to `HOST:PORT`", "where it listens"),
		optional[[]string]("join", "with an empty directory, join the MDS at `ADDR`,... (HOST:PORT) rather than begin a new cluster; later it changes nothing", ""),
		tokenFlag(),
		setting("copysets", 0, "make `N` copysets in all; 0 for as many as the disks need"),
		setting("replicas", defaultReplicas, "keep `N` replicas of each chunk in a new cluster; see pool set"),
		setting("min-servers", defaultReplicas, "make copysets once `N` chunkservers have joined"),
		setting("min-machines", 1, "make no copysets before `N` machines have chunkservers"),
		setting("lease-ttl", defaultLeaseTTL, "let others have the volumes of a gateway that was silent for `D`"),
		optional[time.Duration]("offline-after", "make the replicas of a chunkserver again elsewhere when it was silent for `D`", "5m"),
		setting("time-scale", 1, "make the timeouts of the whole cluster `N` times as long, for a slow network or hard disks; give all MDS the same"),
		setting("recycle-keep", mds.DefaultRecycleKeep, "keep removed volumes for `D`; 0 frees them at once"),
		maxLockFlag(),
		httpListenFlag(),
		cmdline.ConfigFlag(),
	}
}

func runMDS(ctx *cli.Context) error {
	return runServer(ctx, func(running context.Context, shared daemon.Config) (err error) {
		auto := cluster.AutoCopysets{Count: ctx.Int("copysets"), Replicas: ctx.Int("replicas"), MinServers: ctx.Int("min-servers"), MinMachines: ctx.Int("min-machines")}
		c := daemon.MDSConfig{
			Config: shared, DataDir: ctx.String("data-dir"), Listen: ctx.String("listen"), Advertise: ctx.String("advertise"), Join: ctx.StringSlice("join"),
			LeaseTTL: ctx.Duration("lease-ttl"), TimeScale: ctx.Int("time-scale"), Cluster: cluster.Options{OfflineAfter: ctx.Duration("offline-after"), Auto: auto},
			BackupDir: ctx.String("backup-dir"), BackupEvery: ctx.Duration("backup-every"), BackupKeep: ctx.Int("backup-keep"), MaxLock: maxLock(ctx),
		}
		switch {
		case auto.Replicas < 1:
			return plain.UsageErrorf("--replicas %d: give 1 or more", auto.Replicas)
		case auto.MinServers < 1:
			return plain.UsageErrorf("--min-servers %d: give 1 or more", auto.MinServers)
		case auto.MinMachines < 1:
			return plain.UsageErrorf("--min-machines %d: give 1 or more", auto.MinMachines)
		case auto.Count < 0 || auto.Count > maxCopysets:
			return plain.UsageErrorf("--copysets %d: give 1 to %d, or 0 for as many as the disks need", auto.Count, maxCopysets)
		case auto.MinServers < auto.Replicas:
			return plain.UsageErrorf("--min-servers %d is below --replicas %d: each replica needs a chunkserver of its own", auto.MinServers, auto.Replicas)
		case c.TimeScale < 1 || c.TimeScale > timing.MaxScale:
			return plain.UsageErrorf("--time-scale %d: give 1 to %d", c.TimeScale, timing.MaxScale)
		case c.LeaseTTL <= 0:
			return plain.UsageErrorf("--lease-ttl %s: give a time above zero", c.LeaseTTL)
		case ctx.IsSet("offline-after") && c.Cluster.OfflineAfter <= 0:
			return plain.UsageErrorf("--offline-after %s: give a time above zero", c.Cluster.OfflineAfter)
		}
		if !ctx.IsSet("replicas") {
			c.Cluster.Auto.Replicas = 0
		}
		if !ctx.IsSet("lease-ttl") {
			c.LeaseTTL = timing.Scale(c.TimeScale).Stretch(c.LeaseTTL)
		}
		if c.RecycleKeep, err = recycleKeep(ctx); err != nil {
			return err
		}
		return daemon.RunMDS(running, c)
	})
}
