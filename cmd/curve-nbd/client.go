package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/endpoint"
)

// withGateway runs ask with the gateway of --control, within --control-timeout.
func withGateway(ctx *cli.Context, ask func(context.Context, *control.Client) error) error {
	return gatewayOf(ctx, "control").Ask(ctx.Context, ask)
}

// attend runs ask as a task of the gateway of --control, on the first argument. ask must print nothing, as the task
// may have a progress bar.
func attend(ctx *cli.Context, kind string, ask func(context.Context, *control.Client) error) error {
	return gatewayOf(ctx, "control").Attend(ctx.Context, kind, ctx.Args().First(), ask)
}

// outputFlag is a flag of every command that shows a result.
func outputFlag() cli.Flag {
	return &cli.StringFlag{
		Name: "output", Aliases: []string{"o"}, Usage: "print the result as `table|json|yaml`",
		Value: "table", EnvVars: cmdline.Env("output"),
		Action: func(_ *cli.Context, format string) error { return render.CheckFormat(format) },
	}
}

type listing = render.Listing

// show prints a result alone on stdout in the format the user chose.
func show(ctx *cli.Context, r render.Result) error {
	return render.Write(ctx.App.Writer, ctx.String("output"), r)
}

// clientFlags are those of a command that asks a gateway, behind its own.
func clientFlags(own ...cli.Flag) []cli.Flag {
	return append(own,
		controlFlag("ask the gateway at `unix:PATH`, or at https://HOST:PORT"),
		controlTimeoutFlag(),
		cmdline.ConfigFlag(),
	)
}

func controlTimeoutFlag() cli.Flag {
	return setting("control-timeout", 30*time.Second, "give up when the gateway has not answered for `D`")
}

// resultFlags are the clientFlags of a command that shows a result.
func resultFlags(own ...cli.Flag) []cli.Flag { return clientFlags(append(own, outputFlag())...) }

func controlFlag(usage string) cli.Flag {
	return newSetting("control", endpoint.DefaultControl(), usage, "of root unix:/run/curve-nbd/control.sock, of others below $XDG_RUNTIME_DIR")
}

// findGateway sets --control to where the user's gateway is, if nobody has set it, and says
// whether it looked for one in vain. A gateway that starts has the default.
func findGateway(ctx *cli.Context) (none bool, err error) {
	starts := cmdline.HasFlag(ctx.Command.Flags, "replace") && !ctx.Bool("replace")
	if starts || !cmdline.HasFlag(ctx.Command.Flags, "control") || ctx.IsSet("control") {
		return false, nil
	}
	address := endpoint.FindControl()
	if address == "" && !ctx.Bool("replace") {
		address = endpoint.SharedControl()
	}
	if address != "" {
		return false, ctx.Set("control", address)
	}
	return true, nil
}

// gatewayOf is the gateway that a flag names. Notes and progress go to stderr.
func gatewayOf(ctx *cli.Context, flag string) admin.Gateway {
	return admin.Gateway{
		Address: ctx.String(flag), TLSDir: ctx.String("tls-dir"), Timeout: ctx.Duration("control-timeout"), Notes: notesOf(ctx),
		Progress: func(what string, size int64) admin.Progress {
			return render.StartProgress(ctx.App.ErrWriter, what, size)
		},
	}
}

func notesOf(ctx *cli.Context) admin.Notes {
	return func(line string) { say(ctx, "%s", line) }
}

// untilSignal returns a context that ends at the first signal to stop, so that the command
// can clean up. A signal that comes more than a second later ends the process; some
// programs, such as timeout, send the first one twice.
func untilSignal(ctx *cli.Context) (context.Context, context.CancelFunc) {
	signals, stop := signal.NotifyContext(ctx.Context, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	context.AfterFunc(signals, func() { time.AfterFunc(time.Second, stop) })
	return signals, stop
}

// showOrFail shows the result of a call, unless the call has failed.
func showOrFail(ctx *cli.Context, r render.Result, err error) error {
	if err != nil {
		return err
	}
	return show(ctx, r)
}

// atGateway is the action of a command that only asks the gateway.
func atGateway(ask func(ctx *cli.Context, deadline context.Context, gw *control.Client) error) cli.ActionFunc {
	return func(ctx *cli.Context) error {
		return withGateway(ctx, func(deadline context.Context, gw *control.Client) error { return ask(ctx, deadline, gw) })
	}
}

// showToPrograms shows a result unless it would be a table: for people, a line on stderr has said it all.
func showToPrograms(ctx *cli.Context, r render.Result) error {
	if ctx.String("output") == "table" {
		return nil
	}
	return show(ctx, r)
}

// say writes a line for the user to stderr.
func say(ctx *cli.Context, format string, args ...any) {
	fmt.Fprintln(ctx.App.ErrWriter, plain.Message(fmt.Sprintf(format, args...)))
}

// report says what was done, unless it has failed. It returns err.
func report(ctx *cli.Context, err error, format string, args ...any) error {
	if err == nil {
		say(ctx, format, args...)
	}
	return err
}

// showHealth shows a result, and returns errDegraded if there are reasons for it.
func showHealth(ctx *cli.Context, r render.Result, reasons ...string) error {
	if err := show(ctx, r); err != nil || len(reasons) == 0 {
		return err
	}
	return fmt.Errorf("%w: %s", errDegraded, strings.Join(reasons, "; "))
}

// atMostOneArgument refuses a second argument, and leaves the first unchecked: it need not be UTF-8.
func atMostOneArgument(action cli.ActionFunc) cli.ActionFunc {
	return func(ctx *cli.Context) error {
		if ctx.NArg() > 1 {
			_, err := cmdline.Arguments(ctx, ctx.Command.ArgsUsage)
			return err
		}
		return action(ctx)
	}
}

// request is the call of one method of the gateway.
func request[R, T any](method func(*control.Client, context.Context, R, ...grpc.CallOption) (T, error), req R) func(context.Context, *control.Client) (T, error) {
	return func(deadline context.Context, gw *control.Client) (T, error) { return method(gw, deadline, req) }
}
