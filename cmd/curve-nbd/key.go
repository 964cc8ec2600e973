package main

import (
	"context"
	"errors"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/operate/admin"
)

func encryptFlag() cli.Flag {
	return &cli.BoolFlag{Name: "encrypt", Usage: "encrypt the new volume; run \"key export\" once before"}
}

func plaintextFlag(usage string) cli.Flag { return &cli.BoolFlag{Name: "plaintext", Usage: usage} }

func keyCommand() *cli.Command {
	flags := func(own ...cli.Flag) []cli.Flag {
		return topologyFlags(append(own, controlFlag("without --mds, ask the gateway at `unix:PATH`"), controlTimeoutFlag(), outputFlag())...)
	}
	export := func(rotate bool) cli.ActionFunc {
		return atKeyStore(func(ctx *cli.Context, deadline context.Context, store backend.StoreKeys) (backend.KeyStatus, error) {
			status, err := admin.ExportKeys(deadline, store, ctx.Args().First(), rotate)
			return status, report(ctx, err, "keep %s away from the servers and their disks: it opens every encrypted volume, and nothing else does once they are lost", ctx.Args().First())
		})
	}
	return &cli.Command{
		Name:  "key",
		Usage: "manage the store key, which protects the keys of encrypted volumes",
		Description: `Each encrypted volume has a key of its own, which the metadata hold wrapped by the store
key. On a cluster, these commands need an admin's certificate.

   curve-nbd key export recovery.key
   curve-nbd key status`,
		Subcommands: []*cli.Command{{
			Name:      "export",
			Usage:     "write the store key to a new file",
			ArgsUsage: "FILE",
			Description: `The first encrypted volume needs this. The file also has all earlier store keys.

   curve-nbd key export recovery.key`,
			Flags:  flags(),
			Action: export(false),
		}, {
			Name:      "rotate",
			Usage:     "replace the store key, and export the new one",
			ArgsUsage: "FILE",
			Description: `Writes a new store key to FILE, and then wraps the keys of all volumes and the other secrets
with it. Volumes stay in use, and their own keys do not change. Earlier exports open only
earlier copies of the metadata.

   curve-nbd key rotate recovery-2.key`,
			Flags:  flags(),
			Action: export(true),
		}, {
			Name:  "require",
			Usage: "encrypt all new volumes",
			Description: `Every volume that is created, cloned, imported or restored from now on is encrypted,
whoever asks for it. "pool set --encrypt" does that for one pool.

   curve-nbd key require
   curve-nbd key require --off`,
			Flags: flags(&cli.BoolFlag{Name: "off", Usage: "allow plain volumes again"}),
			Action: atKeyStore(func(ctx *cli.Context, deadline context.Context, store backend.StoreKeys) (backend.KeyStatus, error) {
				return store.RequireEncryption(deadline, "", !ctx.Bool("off"))
			}),
		}, {
			Name:  "status",
			Usage: "show the store key's fingerprint, and where encryption is required",
			Description: `Also names the volumes whose store key is missing.

   curve-nbd key status`,
			Flags: flags(),
			Action: atKeyStore(func(_ *cli.Context, deadline context.Context, store backend.StoreKeys) (backend.KeyStatus, error) {
				return store.KeyStatus(deadline)
			}),
		}},
	}
}

// atKeyStore is the action of a command that asks the MDS of --mds, or else the gateway. The gateway of a cluster may not
// manage keys, so the MDS of --dir is the last resort.
func atKeyStore(ask func(*cli.Context, context.Context, backend.StoreKeys) (backend.KeyStatus, error)) cli.ActionFunc {
	return func(ctx *cli.Context) (err error) {
		var status backend.KeyStatus
		viaMDS := len(ctx.StringSlice("mds")) > 0
		if !viaMDS {
			err = withGateway(ctx, func(deadline context.Context, gw *control.Client) (err error) {
				status, err = ask(ctx, deadline, gw)
				return err
			})
			_, _, unknown := knownServers(ctx)
			refused := errors.Is(err, backend.ErrDenied)
			viaMDS = unknown == nil && (refused || errors.Is(err, control.ErrUnreachable))
			if refused && !viaMDS {
				say(ctx, "a gateway may not manage keys: run this with --mds and the --tls-dir of an admin or an MDS")
			}
		}
		if viaMDS {
			err = withMDS(ctx, func(deadline context.Context, meta *remote.Meta) (err error) {
				status, err = ask(ctx, deadline, meta)
				return err
			})
		}
		return showOrFail(ctx, keyView(status), err)
	}
}

type keyView backend.KeyStatus

func (k keyView) Table(t table.Writer) {
	required := strings.Join(k.RequiredIn, ", ")
	if k.Required {
		required = "all pools"
	}
	t.AppendRow(table.Row{"Exported store key", orDash(k.Key)})
	t.AppendRow(table.Row{"Encryption required in", orDash(required)})
	t.AppendRow(table.Row{"Encrypted volumes", k.Volumes})
	if len(k.Closed) > 0 {
		t.AppendRow(table.Row{"Without their store key", strings.Join(k.Closed, "\n")})
	}
}
