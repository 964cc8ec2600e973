package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/topology"
)

func copysetCommand() *cli.Command {
	return &cli.Command{
		Name:        "copyset",
		Usage:       "look at copysets, and save what is left of one",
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
		Flags:  topologyFlags(outputFlag()),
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
		Flags:  topologyFlags(&cli.BoolFlag{Name: "yes", Usage: "do it; replicas that are given up do not count again, even if they come back"}),
		Action: atMDSAbout(parseCopyset, recoverCopyset),
	}
}

func recoverCopyset(ctx *cli.Context, deadline context.Context, meta *remote.Meta, id backend.CopysetID) error {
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
		say(ctx, "nothing was changed; --yes does it")
		return nil
	}
	leader, err := admin.RecoverCopyset(deadline, meta, id, found.Lost)
	return report(ctx, err, "copyset %d is led by %s", id, leader.Name())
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

func leaderCommand() *cli.Command {
	return &cli.Command{
		Name:        "leader",
		Usage:       "move the leadership of copysets",
		Description: "   curve-nbd leader transfer --copyset 3 --to cs2",
		Subcommands: []*cli.Command{leaderTransferCommand()},
	}
}

func leaderTransferCommand() *cli.Command {
	return &cli.Command{
		Name:  "transfer",
		Usage: "hand the leadership of a copyset over to another chunkserver",
		Description: `Waits until the other one leads. Clients see a pause of some milliseconds, and no
error. Without --to it is whichever follower is most up to date.

   curve-nbd leader transfer --copyset 3 --to cs2
   curve-nbd leader transfer --copyset 3 --mds 10.0.0.1:6700`,
		Flags: topologyFlags(
			&cli.Uint64Flag{Name: "copyset", Usage: "the copyset's number is `ID`; `copyset list` shows them"},
			&cli.StringFlag{Name: "to", Usage: "the new leader is `CHUNKSERVER`: cs2, or 2"},
		),
		Action: transferLeader,
	}
}

func transferLeader(ctx *cli.Context) error {
	id := ctx.Uint64("copyset")
	if id == 0 || id > math.MaxUint32 {
		return plain.UsageErrorf("--copyset %d: give the number of a copyset; `curve-nbd copyset list` shows them", id)
	}
	var to backend.ServerID
	if ctx.IsSet("to") {
		var err error
		if to, err = parseServer("--to", ctx.String("to")); err != nil {
			return err
		}
	}
	return withMDS(ctx, func(deadline context.Context, meta *remote.Meta) error {
		links, err := commandLinks(ctx)
		if err != nil {
			return err
		}
		err = admin.TransferLeader(deadline, meta, links, backend.CopysetID(id), to)
		return report(ctx, err, "copyset %d is led by %s", id, cmp.Or(to.Name(), "another chunkserver"))
	})
}

// parseServer reads the name of a chunkserver: cs2, or 2.
func parseServer(what, text string) (backend.ServerID, error) {
	id, err := strconv.ParseUint(strings.TrimPrefix(text, "cs"), 10, 32)
	if server := backend.ServerID(id); err == nil && id > 0 && (server.Name() == text || fmt.Sprint(id) == text) {
		return server, nil
	}
	return 0, plain.UsageErrorf("%s %q: give a chunkserver as cs2 or 2", what, text)
}

func parseChunkserver(text string) (backend.ServerID, error) { return parseServer("CHUNKSERVER", text) }
