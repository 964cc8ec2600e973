package main

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/identity"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/certs"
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
		if err := checkPeer(deadline, meta, backend.CopysetID(id), to); err != nil {
			return err
		}
		links, err := commandLinks(ctx)
		if err != nil {
			return err
		}
		chunks := remote.NewChunks(meta, remote.Options{
			Client: "leader transfer on " + certs.HostName(), Dial: links.Dial(identity.Chunkserver), Logger: slog.New(slog.DiscardHandler),
		})
		defer chunks.Close()
		if to != 0 { // the leader would wait for a dead one, and get the blame
			if _, err := chunks.ServerStatus(deadline, to); err != nil {
				return fmt.Errorf("%s does not answer, so it cannot lead: start it, or leave --to out: %w", to.Name(), err)
			}
		}
		if err := chunks.TransferLeader(deadline, backend.CopysetID(id), to); err != nil {
			return err
		}
		fmt.Fprintf(ctx.App.ErrWriter, "copyset %d is led by %s\n", id, cmp.Or(to.Name(), "another chunkserver"))
		return nil
	})
}

// checkPeer fails for a copyset that does not exist, and for a chunkserver, other than
// none, that does not hold it. backend.ErrNotFound.
func checkPeer(ctx context.Context, meta *remote.Meta, id backend.CopysetID, to backend.ServerID) error {
	copysets, err := meta.Copysets(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(copysets, func(c backend.CopysetInfo) bool { return c.ID == id })
	if i < 0 {
		return fmt.Errorf("%w: the cluster has no copyset %d; `curve-nbd copyset list` shows them", backend.ErrNotFound, id)
	}
	if to == 0 || slices.Contains(copysets[i].Peers, to) {
		return nil
	}
	var names []string
	for _, peer := range copysets[i].Peers {
		names = append(names, peer.Name())
	}
	return fmt.Errorf("%w: copyset %d is on %s, not on %s", backend.ErrNotFound, id, strings.Join(names, ", "), to.Name())
}

// parseServer reads the name of a chunkserver: cs2, or 2.
func parseServer(what, text string) (backend.ServerID, error) {
	id, err := strconv.ParseUint(strings.TrimPrefix(text, "cs"), 10, 32)
	if server := backend.ServerID(id); err == nil && id > 0 && (server.Name() == text || fmt.Sprint(id) == text) {
		return server, nil
	}
	return 0, usage.Errorf("%s %q: give a chunkserver as cs2 or 2", what, text)
}
