package main

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/playground"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/pki"
)

const maxCopysets = 10000

func clusterUpCommand() *cli.Command {
	return &cli.Command{
		Name:  "up",
		Usage: "make a cluster, or start what is missing of it",
		Description: `Starts an MDS and chunkservers on 127.0.0.1 and waits until every copyset has a
leader. A cluster that exists is started as it is; more --chunkservers, --copysets and --mds
than it has are added, and MDS that were removed join again. Ports are picked once, from
--base-port on if they are free. The servers encrypt, and let in only gateways and commands
with the same --tls-dir: by default, those of this user.

   curve-nbd cluster up
   curve-nbd cluster up --mds 3             # survives the loss of any one MDS, too
   curve-nbd cluster up --dir /tmp/c --chunkservers 5 --copysets 12`,
		Flags: clusterFlags(
			&cli.IntFlag{Name: "chunkservers", Usage: "run `N` chunkservers", Value: playground.DefaultChunkservers},
			// Strings of other commands are addresses; here it is how many.,
			&cli.StringFlag{Name: "mds", Usage: "run `N` MDS: 1, 3 or 5; an even number survives no more losses than one less", Value: "1"},
			setting("copysets", 0, "have `N` copysets; 0 for two per chunkserver"),
			setting("base-port", playground.DefaultPort, "listen on `PORT` and above if they are free (new servers only)"),
			&cli.StringSliceFlag{Name: "chunkserver-flag", Usage: "start every chunkserver with `FLAG`, such as --chunkserver-flag=--log-level=debug (new clusters only)"},
			linkModeFlag(), tlsDirFlag(),
			&cli.BoolFlag{Name: "metrics", Usage: "let everybody on this machine read the servers' metrics over HTTP: the ports are in cluster.json"},
			setting("timeout", defaultUpTimeout, "give up when the cluster is not ready after `D`"),
			outputFlag(),
		),
		Action: clusterUp,
	}
}

func clusterUp(ctx *cli.Context) error {
	if err := render.CheckFormat(ctx.String("output")); err != nil {
		return err
	}
	options, err := upOptions(ctx)
	if err != nil {
		return err
	}
	c := clusterOf(ctx)
	var status topology.Status
	err = withTimeout(ctx, func(deadline context.Context) (err error) {
		status, err = c.Up(deadline, options)
		return err
	})
	if err != nil {
		return err
	}
	status.Unprotected, _ = admin.Unprotected(ctx.Context, status) // they have just answered
	if err := show(ctx, clusterStatus(status)); err != nil {
		return err
	}
	var addresses []string
	for _, m := range status.MDS {
		addresses = append(addresses, m.Address)
	}
	explainCluster(ctx.App.ErrWriter, c, strings.Join(addresses, ","))
	return nil
}

func upOptions(ctx *cli.Context) (o playground.Options, err error) {
	o = playground.Options{
		Chunkservers: ctx.Int("chunkservers"), Copysets: ctx.Int("copysets"), Port: ctx.Int("base-port"),
		ChunkserverFlags: ctx.StringSlice("chunkserver-flag"), Metrics: ctx.Bool("metrics"),
	}
	if ctx.IsSet("tls") {
		o.TLS = linkMode(ctx)
	}
	if ctx.IsSet("tls-dir") {
		o.TLSDir = ctx.String("tls-dir")
	}
	o.MDS, err = strconv.Atoi(ctx.String("mds"))
	switch {
	case err != nil || o.MDS < 1 || o.MDS > playground.MaxMDS:
		return o, plain.UsageErrorf("--mds %s: give 1, 3 or %d", ctx.String("mds"), playground.MaxMDS)
	case o.MDS%2 == 0:
		return o, plain.UsageErrorf("--mds %d: give an odd number: %d MDS survive no more failures than %d", o.MDS, o.MDS, o.MDS-1)
	case o.Chunkservers < 1 || o.Chunkservers > playground.MaxChunkservers:
		return o, plain.UsageErrorf("--chunkservers %d: give 1 to %d", o.Chunkservers, playground.MaxChunkservers)
	case o.Copysets < 0 || o.Copysets > maxCopysets:
		return o, plain.UsageErrorf("--copysets %d: give 1 to %d, or 0 for two per chunkserver", o.Copysets, maxCopysets)
	case o.Port < 1 || o.Port > playground.MaxPort:
		return o, plain.UsageErrorf("--base-port %d: give 1 to %d; the ports above are those of outgoing connections", o.Port, playground.MaxPort)
	}
	if !ctx.IsSet("mds") {
		o.MDS = 0 // as many as it has
	}
	if !ctx.IsSet("base-port") {
		o.Port = 0 // where its ports are
	}
	if !ctx.IsSet("chunkservers") {
		o.Chunkservers = 0 // as many as it has
	}
	return o, linkMode(ctx).Check()
}

// explainCluster says how to go on.
func explainCluster(w io.Writer, c *playground.Cluster, mds string) {
	dirFlag := ""
	if c.Dir != defaultClusterDir {
		dirFlag = " --dir " + plain.ShellWord(c.Dir)
	}
	if mode, dir, _ := c.TLS(); mode == pki.ModeOff {
		mds += " --tls off"
	} else if dir != pki.DefaultDir() {
		mds += " --tls-dir " + plain.ShellWord(dir)
	}
	fmt.Fprintf(w, `
The cluster is up. Next:
  curve-nbd serve --mds %s --nbd-listen unix:./nbd.sock --control unix:./control.sock
  curve-nbd volume create demo --size 1G --control unix:./control.sock
  qemu-img info 'nbd+unix:///demo?socket=nbd.sock'
  curve-nbd cluster status%s
  curve-nbd cluster stop cs1 --kill%s
  curve-nbd cluster down%s
Logs are in %s.
`, mds, dirFlag, dirFlag, dirFlag, c.Path("logs"))
}
