package main

import (
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend/identity"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
)

func tokenCommand() *cli.Command {
	return &cli.Command{
		Name:      "token",
		Usage:     "let another machine join a cluster",
		UsageText: "curve-nbd token create [command options]",
		Description: `The servers of a cluster let in only those with a certificate. A server on another machine gets
its first one with a token, and renews it by itself.

   curve-nbd token create --role chunkserver`,
		Subcommands: []*cli.Command{tokenCreateCommand()},
	}
}

func tokenCreateCommand() *cli.Command {
	return &cli.Command{
		Name:  "create",
		Usage: "print a token for one server",
		Description: `Run it on the machine of an MDS. The token works once; until then it is a secret. Where others
can see command lines, give the server a file with the token, or set CURVE_TOKEN.

   curve-nbd token create --role chunkserver
   curve-nbd chunkserver --mds 10.0.0.1:6700 --join TOKEN ...   # on the new machine
   curve-nbd mds --join 10.0.0.1:6700 --token TOKEN ...         # with one of --role mds`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "role", Usage: "it is for a `mds|chunkserver|gateway` (required)"},
			&cli.DurationFlag{Name: "ttl", Usage: "it expires after `D`", Value: time.Hour},
			tlsDirFlag(), cmdline.ConfigFlag(),
		},
		Action: func(ctx *cli.Context) error {
			if _, err := cmdline.Arguments(ctx); err != nil {
				return err
			}
			if ctx.Duration("ttl") <= 0 {
				return usage.Errorf("--ttl %s: give a time above zero", ctx.Duration("ttl"))
			}
			token, err := identity.NewToken(ctx.String("tls-dir"), identity.Role(ctx.String("role")), ctx.Duration("ttl"))
			if err == nil {
				_, err = fmt.Fprintln(ctx.App.Writer, token)
			}
			return err
		},
	}
}

func tokenFlag(aliases ...string) cli.Flag {
	return &cli.StringFlag{
		Name: "token", Aliases: aliases, EnvVars: cmdline.Env("token"),
		Usage: "get the first certificate with `TOKEN`, or with the one in that file: see curve-nbd token create",
	}
}
