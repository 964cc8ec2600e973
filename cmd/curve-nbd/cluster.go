package main

import (
	"context"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend/playground"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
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
		Name:      "cluster",
		Usage:     "look at a cluster, steer it, and run one on this machine",
		UsageText: "curve-nbd cluster COMMAND [command options] ...",
		Description: `A playground: an MDS and some chunkservers, each a process of its own that goes
on when this command ends, with its data and its log below one directory. On
many machines the same servers are run with curve-nbd mds and curve-nbd
chunkserver.

   curve-nbd cluster up
   curve-nbd serve --mds 127.0.0.1:6700 --nbd-listen unix:./nbd.sock
   curve-nbd cluster status
   curve-nbd cluster stop cs2 --kill     # see that nobody notices
   curve-nbd cluster start cs2
   curve-nbd cluster down`,
		Subcommands: []*cli.Command{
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

// clusterFlags are what every command takes that works on a cluster directory.
func clusterFlags() []cli.Flag {
	return []cli.Flag{dirFlag(), cmdline.ConfigFlag()}
}

func dirFlag() cli.Flag {
	return &cli.StringFlag{Name: "dir", Usage: "the cluster's directory is `DIR`", Value: defaultClusterDir, EnvVars: cmdline.Env("dir")}
}

func timeoutFlag(usage string, value time.Duration) cli.Flag {
	return &cli.DurationFlag{Name: "timeout", Usage: usage, Value: value, EnvVars: cmdline.Env("timeout")}
}

// withTimeout bounds a command by its --timeout.
func withTimeout(ctx *cli.Context) (context.Context, context.CancelFunc, error) {
	timeout := ctx.Duration("timeout")
	if timeout <= 0 {
		return nil, nil, usage.Errorf("--timeout %s: give a time above zero", timeout)
	}
	deadline, cancel := context.WithTimeout(ctx.Context, timeout)
	return deadline, cancel, nil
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
		Flags: append([]cli.Flag{
			timeoutFlag("give up when a server is not ready after `D`", defaultUpTimeout),
		}, clusterFlags()...),
		BashComplete: completeServers,
		Action:       onServers((*playground.Cluster).Start),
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
		Flags: append([]cli.Flag{
			&cli.BoolFlag{Name: "kill", Usage: "end it at once with SIGKILL"},
			timeoutFlag("give up when a server has not ended after `D`", defaultStopTimeout),
		}, clusterFlags()...),
		BashComplete: completeServers,
		Action: func(ctx *cli.Context) error {
			return onServers(func(c *playground.Cluster, deadline context.Context, ids ...string) error {
				return c.Stop(deadline, endSignal(ctx), ids...)
			})(ctx)
		},
	}
}

// onServers is the action of a command that takes one server, or none for all.
func onServers(do func(c *playground.Cluster, deadline context.Context, ids ...string) error) cli.ActionFunc {
	return func(ctx *cli.Context) error {
		deadline, cancel, err := withTimeout(ctx)
		if err != nil {
			return err
		}
		defer cancel()
		return do(clusterOf(ctx), deadline, ctx.Args().Slice()...)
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
		Flags: append([]cli.Flag{
			&cli.BoolFlag{Name: "keep", Usage: "keep the directory: the default, for scripts that want to say so"},
			&cli.BoolFlag{Name: "purge", Usage: "remove the directory and all data in it; there is no way back"},
			&cli.BoolFlag{Name: "kill", Usage: "end all at once with SIGKILL"},
			timeoutFlag("give up when a server has not ended after `D`", defaultStopTimeout),
		}, clusterFlags()...),
		Action: clusterDown,
	}
}

func clusterDown(ctx *cli.Context) (err error) {
	if ctx.Bool("keep") && ctx.Bool("purge") {
		return usage.Errorf("--keep and --purge contradict each other: give one")
	}
	deadline, cancel, err := withTimeout(ctx)
	if err != nil {
		return err
	}
	defer cancel()
	c := clusterOf(ctx)
	end, outcome := c.Down, "the cluster is down; %s keeps its data\n"
	if ctx.Bool("purge") {
		end, outcome = c.Purge, "the cluster is down and %s removed\n"
	}
	if err := end(deadline, endSignal(ctx)); err != nil {
		return err
	}
	fmt.Fprintf(ctx.App.ErrWriter, outcome, c.Path())
	return nil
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
