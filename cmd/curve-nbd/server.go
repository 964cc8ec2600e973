package main

import (
	"context"
	"fmt"
	"log/slog"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/daemon"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/daemon/systemd"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
)

func logFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "log-level", Usage: "log `debug|info|warn|error` and above", Value: "info", EnvVars: cmdline.Env("log-level")},
		&cli.StringFlag{Name: "log-format", Usage: "log as `text|json`", Value: "text", EnvVars: cmdline.Env("log-format")},
	}
}

// newLogger logs to stderr as the flags say.
func newLogger(ctx *cli.Context) (*slog.Logger, error) {
	var opts slog.HandlerOptions
	switch level := ctx.String("log-level"); level {
	case "debug":
		opts.Level = slog.LevelDebug
	case "info":
		opts.Level = slog.LevelInfo
	case "warn":
		opts.Level = slog.LevelWarn
	case "error":
		opts.Level = slog.LevelError
	default:
		return nil, usage.Errorf("log level %q: use debug, info, warn or error", level)
	}
	switch format := ctx.String("log-format"); format {
	case "text":
		return slog.New(slog.NewTextHandler(ctx.App.ErrWriter, &opts)), nil
	case "json":
		return slog.New(slog.NewJSONHandler(ctx.App.ErrWriter, &opts)), nil
	default:
		return nil, usage.Errorf("log format %q: use text or json", format)
	}
}

// runServer runs a server until a signal, as a service of systemd if it is one. run gets the settings that all
// servers share.
func runServer(ctx *cli.Context, run func(context.Context, daemon.Config) error) error {
	log, err := newLogger(ctx)
	if err != nil {
		return err
	}
	running, stop := daemon.UntilSignal(ctx.Context, log)
	defer stop()
	return run(running, daemon.Config{
		Log: log, TLS: certsOf(ctx), HTTPListen: ctx.String("http-listen"), Systemd: &systemd.Service{Log: log},
		Ready: func(listeners []daemon.Listener) {
			for _, l := range listeners { // people and scripts wait for these lines
				fmt.Fprintf(ctx.App.ErrWriter, "listening %s %s\n", l.Kind, l.Address)
			}
		},
	})
}
