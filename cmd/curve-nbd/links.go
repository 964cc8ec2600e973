package main

import (
	"errors"
	"fmt"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/identity"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/certs"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/daemon"
)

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
