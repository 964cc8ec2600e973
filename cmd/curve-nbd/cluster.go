package main

import (
	"context"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/playground"
)

const (
	defaultClusterDir = "./cluster"
	defaultUpTimeout  = time.Minute
	// defaultStopTimeout is above what a chunkserver takes to hand its leaderships
	// over and to make everything durable.
	defaultStopTimeout = 60 * time.Second
)

func clusterCommand() *cli.Command {
	return &cli.Command{
		Name:  "cluster",
		Usage: "set up a cluster, look at it and steer it",
		Description: `On real machines, systemd runs the servers. Run these as root:

   curve-nbd cluster init --disk /srv/d1          # on the first machine
   curve-nbd cluster join --disk /srv/d1          # on each further machine
   curve-nbd cluster status

The commands up, down, start and stop run a trial cluster on this machine instead: an MDS
and some chunkservers as processes, with their data and logs below one directory.

   curve-nbd cluster up
   curve-nbd serve --mds 127.0.0.1:6700 --nbd-listen unix:./nbd.sock
   curve-nbd cluster status
   curve-nbd cluster stop cs2 --kill     # see that nobody notices
   curve-nbd cluster start cs2
   curve-nbd cluster down`,
		Subcommands: []*cli.Command{
			clusterInitCommand(),
			clusterJoinCommand(),
			clusterTokenCommand(),
			clusterAddDiskCommand(),
			clusterRemoveDiskCommand(),
			clusterRestartCommand(),
			clusterReaddressCommand(),
			clusterLeaveCommand(),
			clusterRemoveMachineCommand(),
			clusterUpCommand(),
			clusterStatusCommand(),
			clusterExplainCommand(),
			clusterSpeedCommand(),
			clusterRepairCommand(),
			clusterStartCommand(),
			clusterStopCommand(),
			clusterDownCommand(),
		},
	}
}

// clusterFlags are those of a command that works on a cluster directory, behind its own.
func clusterFlags(own ...cli.Flag) []cli.Flag {
	return append(own, dirFlag(), cmdline.ConfigFlag())
}

func dirFlag() cli.Flag {
	return setting("dir", defaultClusterDir, "the cluster's directory is `DIR`")
}

// withTimeout runs work within --timeout.
func withTimeout(ctx *cli.Context, work func(deadline context.Context) error) error {
	timeout := ctx.Duration("timeout")
	if timeout <= 0 {
		return plain.UsageErrorf("--timeout %s: give a time above zero", timeout)
	}
	deadline, cancel := context.WithTimeout(ctx.Context, timeout)
	defer cancel()
	return work(deadline)
}

// clusterOf is the cluster in --dir, whose servers run this program.
func clusterOf(ctx *cli.Context) *playground.Cluster {
	program, _ := os.Executable() // without it no server starts, and the error says so
	return &playground.Cluster{Dir: ctx.String("dir"), Program: program, Notes: ctx.App.ErrWriter}
}

func clusterStartCommand() *cli.Command {
	return &cli.Command{
		Name:      "start",
		Usage:     "start one server, or all that do not run",
		ArgsUsage: "[ID]",
		Description: `Starts servers of a cluster that is there, and waits until they listen. One that cannot
start keeps no other from it: the command ends with an error that says which, and why.

   curve-nbd cluster start cs2
   curve-nbd cluster start`,
		Flags:        clusterFlags(setting("timeout", defaultUpTimeout, "give up when a server is not ready after `D`")),
		BashComplete: completeServers,
		Action: func(ctx *cli.Context) error {
			return withTimeout(ctx, func(deadline context.Context) error { return clusterOf(ctx).Start(deadline, ctx.Args().Slice()...) })
		},
	}
}

func clusterStopCommand() *cli.Command {
	return &cli.Command{
		Name:      "stop",
		Usage:     "stop one server, or all",
		ArgsUsage: "[ID]",
		Description: `Ends a server with SIGTERM and waits for it: a chunkserver hands its
leaderships over first. With --kill it ends at once, as in a crash; nothing that
was acknowledged is lost either way.

   curve-nbd cluster stop cs2
   curve-nbd cluster stop cs2 --kill
   curve-nbd cluster stop              # all; the data stays`,
		Flags: clusterFlags(
			&cli.BoolFlag{Name: "kill", Usage: "end it at once with SIGKILL"},
			setting("timeout", defaultStopTimeout, "give up when a server has not ended after `D`"),
		),
		BashComplete: completeServers,
		Action: func(ctx *cli.Context) error {
			return withTimeout(ctx, func(deadline context.Context) error {
				return clusterOf(ctx).Stop(deadline, endSignal(ctx), ctx.Args().Slice()...)
			})
		},
	}
}

// endSignal is what ends servers: SIGKILL with --kill.
func endSignal(ctx *cli.Context) syscall.Signal {
	if ctx.Bool("kill") {
		return syscall.SIGKILL
	}
	return syscall.SIGTERM
}

func clusterDownCommand() *cli.Command {
	return &cli.Command{
		Name:  "down",
		Usage: "stop the whole cluster",
		Description: `Stops every server and waits for it. The directory stays, and with it every
volume: cluster up goes on from there. --purge removes it, for good.

   curve-nbd cluster down
   curve-nbd cluster down --purge`,
		Flags: clusterFlags(
			&cli.BoolFlag{Name: "keep", Usage: "keep the directory: the default, for scripts that want to say so"},
			&cli.BoolFlag{Name: "purge", Usage: "remove the directory and all data in it; there is no way back"},
			&cli.BoolFlag{Name: "kill", Usage: "end all at once with SIGKILL"},
			setting("timeout", defaultStopTimeout, "give up when a server has not ended after `D`"),
		),
		Action: clusterDown,
	}
}

func clusterDown(ctx *cli.Context) (err error) {
	if ctx.Bool("keep") && ctx.Bool("purge") {
		return plain.UsageErrorf("--keep and --purge contradict each other: give one")
	}
	c := clusterOf(ctx)
	end, outcome := c.Down, "the cluster is down; %s keeps its data"
	if ctx.Bool("purge") {
		end, outcome = c.Purge, "the cluster is down and %s removed"
	}
	err = withTimeout(ctx, func(deadline context.Context) error { return end(deadline, endSignal(ctx)) })
	return report(ctx, err, outcome, c.Path())
}

// completeServers offers the ids of the servers of the cluster in --dir, if there is one.
func completeServers(ctx *cli.Context) {
	mds, chunkservers, _ := clusterOf(ctx).Servers()
	for _, s := range append(mds, chunkservers...) {
		fmt.Fprintln(ctx.App.Writer, s.ID)
	}
}

// completeChunkservers offers those of its chunkservers.
func completeChunkservers(ctx *cli.Context) {
	_, chunkservers, _ := clusterOf(ctx).Servers()
	for _, s := range chunkservers {
		fmt.Fprintln(ctx.App.Writer, s.ID)
	}
}
