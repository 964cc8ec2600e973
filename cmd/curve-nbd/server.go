package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/daemon"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/host/systemd"
	"github.com/opencurve/curve-nbd/operate/support"
	"github.com/opencurve/curve-nbd/pki"
)

func httpListenFlag() cli.Flag {
	return optional[string]("http-listen", "serve metrics, health and a gateway's web page on `HOST:PORT`", "off")
}

func logFlags() []cli.Flag {
	return []cli.Flag{
		setting("log-level", "info", "log `debug|info|warn|error` and above"),
		setting("log-format", "text", "log as `text|json`"),
	}
}

// newLogger logs to stderr as the flags say.
func newLogger(ctx *cli.Context) (*slog.Logger, error) {
	levels := map[string]slog.Leveler{"debug": slog.LevelDebug, "info": slog.LevelInfo, "warn": slog.LevelWarn, "error": slog.LevelError}
	opts := slog.HandlerOptions{Level: levels[ctx.String("log-level")]}
	if opts.Level == nil {
		return nil, plain.UsageErrorf("log level %q: use debug, info, warn or error", ctx.String("log-level"))
	}
	switch format := ctx.String("log-format"); format {
	case "text":
		return slog.New(slog.NewTextHandler(ctx.App.ErrWriter, &opts)), nil
	case "json":
		return slog.New(slog.NewJSONHandler(ctx.App.ErrWriter, &opts)), nil
	default:
		return nil, plain.UsageErrorf("log format %q: use text or json", format)
	}
}

// runServer runs a server until a signal, as a service of systemd if it is one. run gets the settings that all
// servers share.
func runServer(ctx *cli.Context, run func(context.Context, daemon.Config) error) error {
	var recent support.RecentLog
	ctx.App.ErrWriter = io.MultiWriter(&recent, ctx.App.ErrWriter)
	log, err := newLogger(ctx)
	if err != nil {
		return err
	}
	running, stop := daemon.UntilSignal(ctx.Context, log)
	defer stop()
	return run(running, daemon.Config{
		Log: log, TLS: certsOf(ctx), HTTPListen: ctx.String("http-listen"), HTTPShared: cmdline.FromFile(ctx, "http-listen"),
		ConfigFile: ctx.String("config"), Version: buildVersion().Version, Systemd: &systemd.Service{Log: log}, RecentLog: recent.String, Settings: publicSettings(ctx),
		Ready: func(listeners []daemon.Listener) {
			for _, l := range listeners { // people and scripts wait for these lines
				say(ctx, "listening %s %s", l.Kind, l.Address)
			}
		},
	})
}

// publicSettings returns the settings in effect, without the token.
func publicSettings(ctx *cli.Context) map[string]string {
	settings := map[string]string{}
	for _, f := range ctx.Command.Flags {
		name := f.Names()[0]
		if _, isList := f.(*cli.StringSliceFlag); isList {
			settings[name] = fmt.Sprint(ctx.StringSlice(name))
		} else if cmdline.IsSetting(f) && name != "token" {
			settings[name] = ctx.String(name)
		}
	}
	return settings
}

// linkFlags are what every command takes that speaks with the servers of a cluster.
func linkFlags() []cli.Flag { return []cli.Flag{linkModeFlag(), tlsDirFlag()} }

func linkModeFlag() cli.Flag {
	return setting("tls", string(pki.ModeRequire), "encrypt between the servers of a cluster, and let in only those with a certificate: `off|accept|require`")
}

func linkMode(ctx *cli.Context) pki.Mode { return pki.Mode(ctx.String("tls")) }

// commandLinks are those of a command, which is over before a certificate is. They are nil without TLS.
func commandLinks(ctx *cli.Context) (*pki.Links, error) {
	mode, dir := commandTLS(ctx)
	links, err := pki.CommandLinks(dir, mode)
	if errors.Is(err, pki.ErrNoCertificate) && os.Geteuid() != 0 && cmdline.FromFile(ctx, "mds") && !ctx.IsSet("tls-dir") {
		err = fmt.Errorf("%w: %w: run this with sudo, or get a certificate of your own with `sudo curve-nbd cert server NAME --role admin`", backend.ErrUnreachable, err)
	} else if errors.Is(err, pki.ErrNoCertificate) {
		err = fmt.Errorf("%w: cannot ask an MDS: %w: run this where one runs, or get a certificate there with `curve-nbd cert server NAME --role admin`; if all MDS are lost, put the backup of their --tls-dir here; a cluster without TLS needs --tls off",
			backend.ErrUnreachable, err)
	}
	return links, err
}

// commandTLS is what the flags say, or else the cluster in --dir, if the command is about that.
func commandTLS(ctx *cli.Context) (mode pki.Mode, dir string) {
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
		storeKeyFlag(),
	}
}

func storeKeyFlag() cli.Flag {
	return optional[string]("store-key", "the key that protects secrets and the keys of volumes is in `FILE`, and is made there", "store-key.pem in --tls-dir")
}

func tlsNamesFlag() cli.Flag {
	return optional[[]string]("tls-names", "NBD clients, browsers and a reverse proxy reach the gateway as `HOST`,... too", "")
}

const tlsDirDefault = "of root /etc/curve/tls, of others ~/.config/curve-nbd/tls"

func tlsDirFlag() cli.Flag {
	return newSetting("tls-dir", pki.DefaultDir(), "certificates are in `DIR`, and are made there", tlsDirDefault)
}

// certsOf reads the flags for the certificates of a server.
func certsOf(ctx *cli.Context) pki.Config {
	return pki.Config{
		Mode: linkMode(ctx), Dir: ctx.String("tls-dir"), Token: ctx.String("token"), Names: ctx.StringSlice("tls-names"), StoreKey: ctx.String("store-key"),
	}
}

// addCachedMDS adds the MDS that have joined since the configuration file was written.
func addCachedMDS(ctx *cli.Context) error {
	if !cmdline.FromFile(ctx, "mds") {
		return nil
	}
	for _, address := range endpoint.CachedMDS(cmdline.Setting(ctx, "mds-cache")) {
		if slices.Contains(ctx.StringSlice("mds"), address) {
			continue
		}
		if err := ctx.Set("mds", address); err != nil {
			return err
		}
	}
	return nil
}
