package main

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/admin"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
)

func leaderCommand() *cli.Command {
	return &cli.Command{
		Name:        "leader",
		Usage:       "move the leadership of copysets",
		UsageText:   "curve-nbd leader COMMAND [command options] ...",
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
		Flags: append([]cli.Flag{
			&cli.Uint64Flag{Name: "copyset", Usage: "the copyset's number is `ID`; `copyset list` shows them"},
			&cli.StringFlag{Name: "to", Usage: "the new leader is `CHUNKSERVER`: cs2, or 2"},
		}, topologyFlags()...),
		Action: transferLeader,
	}
}

func transferLeader(ctx *cli.Context) error {
	if _, err := cmdline.Arguments(ctx); err != nil {
		return err
	}
	id := ctx.Uint64("copyset")
	if id == 0 || id > math.MaxUint32 {
		return usage.Errorf("--copyset %d: give the number of a copyset; `curve-nbd copyset list` shows them", id)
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
		if err := admin.TransferLeader(deadline, meta, links, backend.CopysetID(id), to); err != nil {
			return err
		}
		fmt.Fprintf(ctx.App.ErrWriter, "copyset %d is led by %s\n", id, cmp.Or(to.Name(), "another chunkserver"))
		return nil
	})
}

// parseServer reads the name of a chunkserver: cs2, or 2.
func parseServer(what, text string) (backend.ServerID, error) {
	id, err := strconv.ParseUint(strings.TrimPrefix(text, "cs"), 10, 32)
	if server := backend.ServerID(id); err == nil && id > 0 && (server.Name() == text || fmt.Sprint(id) == text) {
		return server, nil
	}
	return 0, usage.Errorf("%s %q: give a chunkserver as cs2 or 2", what, text)
}
