package main

import (
	"context"
	"net"
	"slices"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/daemon"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/storage/chunkserver"
)

const (
	defaultChunkserverDir = "./chunkserver"
	defaultPeerPort       = "6711"
)

func chunkserverCommand() *cli.Command {
	return &cli.Command{
		Name:      "chunkserver",
		Usage:     "run a chunkserver; list them, retire, maintain or forget one",
		UsageText: "curve-nbd chunkserver [command options]\n   curve-nbd chunkserver list|retire|maintain|forget [command options] ...",
		Description: `Alone, it runs a chunkserver: it keeps replicas of copysets in a directory and
serves them to gateways, until SIGTERM; then it hands its leaderships over, makes
everything durable and exits with 0. kill -9 loses nothing that was acknowledged.

   curve-nbd chunkserver --data-dir /var/lib/curve-chunks --mds 10.0.0.1:6700 \
      --listen 10.0.0.2:6710 --peer-listen 10.0.0.2:6711 --zone rack-2
   curve-nbd chunkserver list
   curve-nbd chunkserver retire cs2

On another machine than the MDS, its first start needs --token FILE: see curve-nbd token create.`,
		Flags:  slices.Concat(chunkserverFlags(), plantedChunkserverFlags(), linkFlags(), logFlags()),
		Action: runChunkserver,
		Subcommands: []*cli.Command{
			chunkserverListCommand(),
			chunkserverRetireCommand(),
			chunkserverMaintainCommand(),
			chunkserverForgetCommand(),
		},
	}
}

func chunkserverFlags() []cli.Flag {
	return []cli.Flag{
		setting("data-dir", defaultChunkserverDir, "keep chunks and log in `DIR`"),
		mdsFlag("join the cluster whose MDS is at `ADDR`,... (HOST:PORT)"),
		tokenFlag("join"),
		setting("listen", "127.0.0.1:6710", "serve gateways on `HOST:PORT`"),
		setting("peer-listen", "127.0.0.1:"+defaultPeerPort, "hear other chunkservers on `HOST:PORT`; the default host follows --listen"),
		optional[string]("advertise", "tell gateways to connect to `HOST:PORT`", "where it listens"),
		optional[string]("advertise-peer", "tell other chunkservers to connect to `HOST:PORT`", "where it listens"),
		newSetting("zone", pki.HostName(), "it shares its fate (rack, power) with the others in zone `NAME`: replicas go to different ones", "the host's name"),
		optional[string]("machine", "it runs in a container or virtual machine on the host `NAME`: replicas go to different hosts; chunkservers that advertise one IP address or host name count as one machine regardless", "this host"),
		optional[string]("pool", "a new data directory joins `POOL`, and stays there", "the pool that it is in, or default"),
		setting("log-sync", "overlapped", "sync the log while replicating (overlapped), or before (blocking): `overlapped|blocking`"),
		setting("no-aio", false, "work without Linux AIO: writes and small uncached reads take more CPU time, large reads through snapshots are slower, and peers notice a crash some 30 ms sooner"),
		httpListenFlag(),
		setting("drain-timeout", daemon.DefaultDrainTimeout, "stop without having handed all leaderships over `D` after the signal"),
		optional[string]("reserve", "take no more changes with less than `SIZE` of the disk free", "3 % of the disk, at least 1GiB"),
		scrubEveryFlag("read and verify everything once in `D`, and repair what is damaged"),
		setting("accept-older", false, "use a data directory from a backup though the cluster went on since: only if all other replicas are lost"),
		openChunksFlag(),
		cmdline.ConfigFlag(),
	}
}

func runChunkserver(ctx *cli.Context) error {
	return runServer(ctx, func(running context.Context, shared daemon.Config) (err error) {
		c := daemon.ChunkserverConfig{
			Config: shared, DataDir: ctx.String("data-dir"), MDS: ctx.StringSlice("mds"),
			Listen: ctx.String("listen"), PeerListen: ctx.String("peer-listen"), DrainTimeout: ctx.Duration("drain-timeout"),
		}
		if c.DrainTimeout <= 0 {
			return plain.UsageErrorf("--drain-timeout %s: give a time above zero", c.DrainTimeout)
		}
		if c.Options, err = chunkserverOptions(ctx); err != nil {
			return err
		}
		if !ctx.IsSet("peer-listen") && c.Options.AdvertisePeer == "" {
			c.PeerListen = net.JoinHostPort(endpoint.Host(c.Listen), defaultPeerPort)
			if c.Options.Advertise != "" {
				c.Options.AdvertisePeer = net.JoinHostPort(endpoint.Host(c.Options.Advertise), defaultPeerPort)
			}
		}
		return daemon.RunChunkserver(running, c)
	})
}

func chunkserverOptions(ctx *cli.Context) (o chunkserver.Options, err error) {
	o = chunkserver.Options{
		Zone: ctx.String("zone"), Machine: ctx.String("machine"), Advertise: ctx.String("advertise"), AdvertisePeer: ctx.String("advertise-peer"),
		AcceptOlder: ctx.Bool("accept-older"), Unfenced: ctx.Bool("unfenced"), SnapshotEvery: ctx.Duration("snapshot-every"),
	}
	o.ScrubEvery = scrubEvery(ctx)
	o.Pool = ctx.String("pool")
	if o.Pool != "" {
		if _, err := parsePool(o.Pool); err != nil {
			return o, err
		}
	}
	o.Log.NoAIO = ctx.Bool("no-aio")
	sync := ctx.String("log-sync")
	o.Log.Blocking = sync == "blocking"
	if !o.Log.Blocking && sync != "overlapped" {
		return o, plain.UsageErrorf("--log-sync %q: use overlapped or blocking", sync)
	}
	if o.Chunks.MaxOpenChunks, err = maxOpenChunks(ctx); err == nil && ctx.String("reserve") != "" {
		o.Reserve, err = plain.ParseSize("--reserve", ctx.String("reserve"))
	}
	return o, err
}
