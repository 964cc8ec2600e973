package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/mds"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
)

func mdsAcceptRestoreCommand() *cli.Command {
	return &cli.Command{
		Name:  "accept-restore",
		Usage: "after a restore: list what is newer than the backup, and free it with --yes",
		Description: `Restored metadata do not know what was created after the backup. The chunkservers keep
it, and removed volumes are not purged, until you say that it can go. Gateways get back
what their open volumes use: --yes waits for them until the MDS has run for 15 s.

Volumes and snapshots that were deleted after the backup are listed too, and --yes takes
them off the lists. A clone that was flattened since is detached from its deleted source.
If newer chunks have the only data of such a clone, --yes frees nothing, and says what helps.

   curve-nbd mds accept-restore          # what is there, by volume
   curve-nbd mds accept-restore --yes    # free it, for good`,
		Flags: append([]cli.Flag{&cli.BoolFlag{Name: "yes", Usage: "free what is listed; there is no way back"}, outputFlag()}, topologyFlags()...),
		Action: func(ctx *cli.Context) error {
			if _, err := cmdline.Arguments(ctx); err != nil {
				return err
			}
			return withMDS(ctx, func(deadline context.Context, meta *remote.Meta) error {
				r, err := meta.Restore(deadline)
				if err != nil {
					return explainSlowRestore(ctx.Context, meta, err)
				}
				if err := show(ctx, newerThan(r)); err != nil || !ctx.Bool("yes") {
					return err
				}
				accepting, cancel := context.WithTimeout(ctx.Context, mds.ResumeWithin+ctx.Duration("timeout"))
				defer cancel()
				if err := meta.AcceptRestore(accepting); err != nil {
					return explainSlowRestore(ctx.Context, meta, err)
				}
				fmt.Fprintln(ctx.App.ErrWriter, "accepted: removed volumes are purged again, when their time has run once more. See whether `volume recycled` lists one that you had recovered")
				return nil
			})
		},
	}
}

// explainSlowRestore keeps the blame for a timeout from an MDS that answers.
func explainSlowRestore(ctx context.Context, meta *remote.Meta, err error) error {
	ctx, cancel := context.WithTimeout(ctx, backend.CheckTimeout)
	defer cancel()
	if !errors.Is(err, context.DeadlineExceeded) || meta.Check(ctx) != nil {
		return err
	}
	return fmt.Errorf("%w: the MDS serves, but not all copysets have answered it in time: start the chunkservers that `curve-nbd cluster status` misses, and try again",
		backend.ErrUnreachable)
}

// newerVolumes are the volumes and snapshots of which the chunkservers know more than restored metadata.
type newerVolumes []newerVolume

type newerVolume struct {
	ID uint64 `json:"id"`
	// Name is "" if the whole volume is newer.
	Name   string `json:"name"`
	Chunks int    `json:"chunks"`
	Bytes  int64  `json:"bytes"`
	// Fate is "" unless its record is obsolete.
	Fate backend.Fate `json:"fate"`
}

func newerThan(r backend.Restore) newerVolumes {
	list := make(newerVolumes, len(r.Newer))
	for i, n := range r.Newer {
		list[i] = newerVolume{ID: uint64(n.Volume), Name: n.Name, Chunks: n.Chunks, Bytes: n.Bytes}
	}
	for _, o := range r.Obsolete {
		if i := slices.IndexFunc(list, func(n newerVolume) bool { return n.ID == uint64(o.Volume) }); i >= 0 {
			list[i].Fate = o.Fate
		} else {
			list = append(list, newerVolume{ID: uint64(o.Volume), Name: o.Name, Fate: o.Fate})
		}
	}
	return list
}

func (list newerVolumes) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Volume", "ID", "Chunks", "Size", "Since the backup"})
	for _, n := range list {
		t.AppendRow(table.Row{orDash(n.Name), n.ID, n.Chunks, plain.Size(n.Bytes), n.change()})
	}
}

// change says what has happened since the backup.
func (n newerVolume) change() string {
	switch {
	case n.Fate == backend.FateFlattened && n.Chunks > 0:
		return "flattened: no source has this data any more"
	case n.Fate != "":
		return string(n.Fate)
	case n.Name == "":
		return "created"
	}
	return "written"
}
