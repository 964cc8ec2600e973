package main

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/backend/topology"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/admin"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
)

func copysetCommand() *cli.Command {
	return &cli.Command{
		Name:        "copyset",
		Usage:       "look at copysets, and save what is left of one",
		UsageText:   "curve-nbd copyset COMMAND [command options] ...",
		Description: "   curve-nbd copyset list -o json",
		Subcommands: []*cli.Command{copysetListCommand(), copysetRecoverCommand()},
	}
}

func copysetListCommand() *cli.Command {
	return &cli.Command{
		Name:  "list",
		Usage: "list the copysets: who holds them, who leads",
		Description: `A copyset is a group of chunkservers that hold the same chunks; one of them leads.

   curve-nbd copyset list
   curve-nbd copyset list -o json --mds 10.0.0.1:6700`,
		Flags:  append([]cli.Flag{outputFlag()}, topologyFlags()...),
		Action: showPart(func(s topology.Status) render.Result { return copysetList(s.Copysets) }),
	}
}

func copysetRecoverCommand() *cli.Command {
	return &cli.Command{
		Name:      "recover",
		Usage:     "go on from the last replica when the others are lost for good",
		ArgsUsage: "COPYSET",
		Description: `A copyset whose majority is gone stands still, because the replica that is left may
lack changes. This command says what may be missing. With --yes the copyset goes on
without it, and makes new replicas. Start the other chunkservers instead if you can:
then nothing is missing.

   curve-nbd copyset recover 3
   curve-nbd copyset recover 3 --yes`,
		Flags: append([]cli.Flag{
			&cli.BoolFlag{Name: "yes", Usage: "do it; replicas that are given up do not count again, even if they come back"},
		}, topologyFlags()...),
		Action: recoverCopyset,
	}
}

func recoverCopyset(ctx *cli.Context) error {
	args, err := cmdline.Arguments(ctx, "COPYSET")
	if err != nil {
		return err
	}
	id, err := parseCopyset(args[0])
	if err != nil {
		return err
	}
	return withMDS(ctx, func(deadline context.Context, meta *remote.Meta) error {
		found, err := meta.Recover(deadline, id, false)
		if err != nil {
			return err
		}
		volumes, err := admin.VolumesOn(deadline, meta, id)
		if err != nil {
			return err
		}
		describeRecovery(ctx.App.ErrWriter, id, found, volumes)
		if !ctx.Bool("yes") {
			fmt.Fprintln(ctx.App.ErrWriter, "nothing was changed; --yes does it")
			return nil
		}
		leader, err := admin.RecoverCopyset(deadline, meta, id, found.Lost)
		if err == nil {
			fmt.Fprintf(ctx.App.ErrWriter, "copyset %d is led by %s\n", id, leader.Name())
		}
		return err
	})
}

// describeRecovery says what may be missing.
func describeRecovery(to io.Writer, id backend.CopysetID, r backend.Recovery, volumes []string) {
	var lost []string
	for _, server := range r.Lost {
		lost = append(lost, server.Name())
	}
	others := strings.Join(lost, " and ")
	fmt.Fprintf(to, "copyset %d can go on from %s, without %s\n", id, r.Survivor.Name(), others)
	if r.Known > r.Has {
		fmt.Fprintf(to, "MISSING: the last %d log entries that the others had applied; each may have several writes\n", r.Known-r.Has)
	} else {
		fmt.Fprintf(to, "nothing is known to be missing, but %s may have acknowledged writes in their last moments that %s lacks\n", others, r.Survivor.Name())
	}
	if len(volumes) > 0 {
		fmt.Fprintf(to, "it has parts of these volumes; check their file systems: %s\n", strings.Join(volumes, ", "))
	}
}
