package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/endpoint"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/nbd/image"
)

// withGateway runs ask with the gateway of --control, within --control-timeout.
func withGateway(ctx *cli.Context, ask func(context.Context, *control.Client) error) error {
	return gatewayOf(ctx, "control").ask(ctx.Context, ask)
}

// gatewayAt is a gateway that a command calls several times.
type gatewayAt struct {
	address string
	timeout time.Duration // of each call
}

// gatewayOf is the gateway that a flag names.
func gatewayOf(ctx *cli.Context, flag string) gatewayAt {
	return gatewayAt{address: ctx.String(flag), timeout: ctx.Duration("control-timeout")}
}

func (g gatewayAt) ask(ctx context.Context, ask func(context.Context, *control.Client) error) (err error) {
	deadline, cancel := context.WithTimeout(ctx, g.timeout)
	defer cancel()
	gw, err := control.Dial(deadline, g.address)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, gw.Close()) }()
	return ask(deadline, gw)
}

// volume makes a call that answers with a volume.
func (g gatewayAt) volume(ctx context.Context, ask func(context.Context, *control.Client) (backend.VolumeInfo, error)) (v backend.VolumeInfo, err error) {
	err = g.ask(ctx, func(deadline context.Context, gw *control.Client) error {
		v, err = ask(deadline, gw)
		return err
	})
	return v, err
}

// open opens a volume to read and write its data. ErrBusy if another gateway has it.
func (g gatewayAt) open(ctx context.Context, volume string) (*image.Export, error) {
	path, err := control.SocketPath(g.address)
	if err != nil {
		return nil, err
	}
	deadline, cancel := context.WithTimeout(ctx, g.timeout)
	defer cancel()
	e, err := image.OpenExport(deadline, client.Target{Network: "unix", Address: control.DataPath(path), Export: volume})
	refused := new(client.OptionError)
	switch {
	case errors.As(err, &refused) && refused.Reply == client.RepErrPolicy:
		return nil, fmt.Errorf("%w: %s", backend.ErrBusy, refused.Message)
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		return nil, fmt.Errorf("%w: no gateway serves data at unix:%s: is it of an older version?", control.ErrUnreachable, control.DataPath(path))
	}
	return e, err
}

// outputFlag is a flag of every command that shows a result.
func outputFlag() cli.Flag {
	return &cli.StringFlag{
		Name: "output", Aliases: []string{"o"}, Usage: "print the result as `table|json|yaml`",
		Value: "table", EnvVars: cmdline.Env("output"),
		Action: func(_ *cli.Context, format string) error { return render.CheckFormat(format) },
	}
}

// show prints a result alone on stdout in the format the user chose.
func show(ctx *cli.Context, r render.Result) error {
	return render.Write(ctx.App.Writer, ctx.String("output"), r)
}

// measured does a copy of that many bytes with a progress bar.
func measured(ctx *cli.Context, what string, size int64, work func(image.Options) error) error {
	bar := render.StartProgress(ctx.App.ErrWriter, what, size)
	err := work(image.Options{Progress: bar.Add})
	bar.Finish(err)
	return err
}

// clientFlags are what every command takes that asks a gateway.
func clientFlags() []cli.Flag {
	return []cli.Flag{
		controlFlag("ask the gateway at `unix:PATH`"),
		&cli.DurationFlag{
			Name: "control-timeout", Usage: "give up when the gateway has not answered for `D`",
			Value: 30 * time.Second, EnvVars: cmdline.Env("control-timeout"),
		},
		cmdline.ConfigFlag(),
	}
}

func controlFlag(usage string) cli.Flag {
	return &cli.StringFlag{
		Name: "control", Usage: usage, Value: endpoint.DefaultControl(), EnvVars: cmdline.Env("control"),
		DefaultText: "of root unix:/run/curve-nbd/control.sock, of others below $XDG_RUNTIME_DIR",
	}
}

// findGateway sets --control to where the user's gateway is, if nobody has set it, and says
// whether it looked for one in vain. A gateway that starts has the default.
func findGateway(ctx *cli.Context) (none bool, err error) {
	starts := cmdline.HasFlag(ctx.Command.Flags, "replace") && !ctx.Bool("replace")
	if starts || !cmdline.HasFlag(ctx.Command.Flags, "control") || ctx.IsSet("control") {
		return false, nil
	}
	if address := endpoint.FindControl(); address != "" {
		return false, ctx.Set("control", address)
	}
	return true, nil
}
