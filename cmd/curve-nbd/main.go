package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/experimental"

	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/daemon/background"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/host/boot"
	"github.com/opencurve/curve-nbd/pki"
)

func main() {
	experimental.SetDefaultBufferPool(pb.Pool) // gRPC's own clears 1 MiB for each message above 32 KiB.
	starter := background.FindStarter()
	code := run(context.Background(), os.Args, os.Stdout, os.Stderr)
	starter.ReportExit(code)
	os.Exit(code)
}

// run runs one command line and returns the exit code.
func run(ctx context.Context, argv []string, stdout, stderr io.Writer) int {
	if len(argv) > 1 && argv[1] == cmdline.CompletionRequest {
		answerCompletion(ctx, argv[2:], stdout)
		return exitOK
	}
	app := newApp(stdout, stderr)
	tidied, err := cmdline.Tidy(app, argv)
	if err == nil {
		err = app.RunContext(ctx, tidied)
	}
	if err != nil {
		fmt.Fprintf(stderr, "%s: %s\n", app.Name, plain.Message(plain.HidePasswords(err.Error(), argv)))
	}
	return exitCode(err)
}

// newApp is the command tree. Flags keep what they were set to, so every run
// needs a new one.
func newApp(stdout, stderr io.Writer) *cli.App {
	app := &cli.App{
		Name:      "curve-nbd",
		Usage:     "Curve volumes as network block devices and iSCSI targets",
		UsageText: "curve-nbd COMMAND [command options] [arguments]",
		Description: `A gateway that offers volumes over NBD, iSCSI and NVMe/TCP, and the store behind them.

Start a gateway, make a volume, and use it as a block device (as root):
   curve-nbd serve --data-dir ./data --background
   curve-nbd volume create pg-data --size 10G
   curve-nbd map pg-data

Or with replicas, on three machines:
   curve-nbd cluster init --disk /srv/d1          # on the first
   curve-nbd cluster join --disk /srv/d1          # on the others

Or try a cluster of processes on this machine:
   curve-nbd cluster up
   curve-nbd serve --mds 127.0.0.1:6700 --nbd-listen tcp:127.0.0.1:10809

Every setting may stand in the environment (CURVE_DATA_DIR for --data-dir)
or in /etc/curve/curve-nbd.yaml (data_dir: ...). Flags beat the environment,
which beats the file.

Exit codes: 0 ok, 1 failure, 2 usage, 3 not found, 4 busy, 5 exists,
6 gateway or MDS unreachable, 7 degraded.`,
		HideVersion:     true,
		HideHelpCommand: true,
		Writer:          stdout,
		ErrWriter:       stderr,
		// run prints errors and picks the exit code.
		ExitErrHandler: func(*cli.Context, error) {},
		OnUsageError:   onUsageError,
	}
	cmdline.SetCommands(app, commandGroups())
	addGuards("", app.Commands)
	addAudit("", app.Commands)
	cmdline.EachCommand(app.Commands, finishCommand)
	describeGroups(app.Name, app.Commands)
	groupFlags("", app.Commands)
	return app
}

// describeGroups gives a usage line to the commands that only have subcommands. parent has the words before them.
func describeGroups(parent string, commands []*cli.Command) {
	for _, c := range commands {
		if len(c.Subcommands) > 0 && c.UsageText == "" {
			c.UsageText = parent + " " + c.Name + " COMMAND [command options] ..."
		}
		describeGroups(parent+" "+c.Name, c.Subcommands)
	}
}

// finishCommand gives a command what all have in common.
func finishCommand(c *cli.Command) {
	c.HideHelpCommand = true
	c.OnUsageError = onUsageError
	if c.Action == nil {
		return
	}
	if cmdline.HasFlag(c.Flags, "control-timeout") && !cmdline.HasFlag(c.Flags, "tls-dir") {
		c.Flags = append(c.Flags, newSetting("tls-dir", pki.DefaultDir(), "for --control https://..., the certificate is in `DIR`", tlsDirDefault))
	}
	action := c.Action
	c.Action = func(ctx *cli.Context) error {
		if err := cmdline.ApplySettings(ctx); err != nil && c.Name == "support" { // the report may be about that file
			say(ctx, "warning: %s", plain.Lines(err.Error()))
		} else if err != nil {
			return err
		}
		if err := addCachedMDS(ctx); err != nil {
			return err
		}
		none, err := findGateway(ctx)
		if err != nil {
			return err
		}
		if err := cmdline.CheckArguments(ctx); err != nil {
			return named(ctx, err)
		}
		err = action(ctx)
		if explained := boot.Explain(err, ctx.String("control")); explained != nil {
			err = explained
		} else if none {
			err = endpoint.WithSocketHints(err)
		}
		return named(ctx, err)
	}
}

// onUsageError gets what cli finds wrong with a flag's value.
func onUsageError(_ *cli.Context, err error, _ bool) error {
	return plain.UsageErrorf("%v", err)
}

// named puts the command before an error's words, with its first argument unless the error names that itself.
func named(ctx *cli.Context, err error) error {
	if err == nil {
		return nil
	}
	words := strings.TrimPrefix(ctx.Command.HelpName, ctx.App.Name+" ")
	if arg := ctx.Args().First(); arg != "" && ctx.Command.ArgsUsage != tokenArgument {
		if arg := plain.Name(withoutSecrets(arg)); !mentions(err.Error(), arg) {
			words += " " + arg
		}
	}
	return fmt.Errorf("%s: %w", words, err)
}

// mentions reports whether a message has a name in quotes, or as a word of its own. A name of letters alone might be an
// ordinary word of the message, so without quotes it counts only as in ": NAME is".
func mentions(message, name string) bool {
	if strings.Contains(message, strconv.Quote(name)) || strings.Contains(message, ": "+name+" is ") {
		return true
	}
	isName := func(word string) bool { return strings.TrimRight(word, ":,") == name }
	return strings.ContainsAny(name, "/:@.-_") && slices.ContainsFunc(strings.Fields(message), isName)
}
