package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/identity"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/certs"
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

// linkFlags are what every command takes that speaks with the servers of a cluster.
func linkFlags() []cli.Flag { return []cli.Flag{linkModeFlag(), tlsDirFlag()} }

func linkModeFlag() cli.Flag {
	return &cli.StringFlag{
		Name: "tls", Usage: "encrypt between the servers of a cluster, and let in only those with a certificate: `off|accept|require`",
		Value: string(identity.ModeRequire), EnvVars: cmdline.Env("tls"),
	}
}

func linkMode(ctx *cli.Context) identity.Mode { return identity.Mode(ctx.String("tls")) }

// commandLinks are those of a command, which is over before a certificate is. They are nil without TLS.
func commandLinks(ctx *cli.Context) (*identity.Links, error) {
	mode, dir := commandTLS(ctx)
	links, err := identity.CommandLinks(dir, mode)
	if errors.Is(err, identity.ErrNoCertificate) {
		err = fmt.Errorf("%w: cannot ask an MDS: %w: run this where one runs, or get a certificate there with `curve-nbd cert server NAME --role admin`; if all MDS are lost, put the backup of their --tls-dir here; a cluster without TLS needs --tls off",
			backend.ErrUnreachable, err)
	}
	return links, err
}

// commandTLS is what the flags say, or else the cluster in --dir, if the command is about that.
func commandTLS(ctx *cli.Context) (mode identity.Mode, dir string) {
	mode, dir = linkMode(ctx), ctx.String("tls-dir")
	if len(ctx.StringSlice("mds")) > 0 || ctx.String("dir") == "" {
		return mode, dir
	}
	itsMode, itsDir, err := clusterOf(ctx).TLS()
	if err == nil && !ctx.IsSet("tls") {
		mode = itsMode
	}
	if err == nil && !ctx.IsSet("tls-dir") {
		dir = itsDir
	}
	return mode, dir
}

func tlsFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{
			Name: "nbd-tls", Usage: "let NBD clients encrypt (on), make them (require), or neither: `off|on|require`",
			DefaultText: "require, off for unix sockets and loopback", EnvVars: cmdline.Env("nbd-tls"),
			Action: func(_ *cli.Context, mode string) error { return daemon.CheckNBDTLS(mode) },
		},
		tlsDirFlag(),
		tlsNamesFlag(),
	}
}

func tlsNamesFlag() cli.Flag {
	return &cli.StringSliceFlag{Name: "tls-names", Usage: "NBD clients reach the gateway as `HOST`,... too", EnvVars: cmdline.Env("tls-names")}
}

func tlsDirFlag() cli.Flag {
	return &cli.StringFlag{
		Name: "tls-dir", Usage: "certificates are in `DIR`, and are made there", Value: identity.DefaultDir(), EnvVars: cmdline.Env("tls-dir"),
		DefaultText: "of root /etc/curve/tls, of others ~/.config/curve-nbd/tls",
	}
}

// certsOf reads the flags for the certificates of a server.
func certsOf(ctx *cli.Context) certs.Config {
	return certs.Config{Mode: linkMode(ctx), Dir: ctx.String("tls-dir"), Token: ctx.String("token"), Names: ctx.StringSlice("tls-names")}
}
