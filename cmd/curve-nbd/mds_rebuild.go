package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/identity"
	"github.com/opencurve/curve-nbd/backend/mds/backup"
	"github.com/opencurve/curve-nbd/backend/mds/replicated"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
)

// silentFor is how long no MDS may have answered a chunkserver before another one takes its place.
// They ask every second.
const silentFor = 5 * time.Second

func mdsRebuildCommand() *cli.Command {
	return &cli.Command{
		Name:  "rebuild",
		Usage: "make the directory of an MDS from what the chunkservers know, when all MDS are lost",
		Description: `Some chunkservers keep a copy of the metadata, a few seconds old: names, sizes, and where
everything is. Name any that run; they know the others. Stop all MDS first.

   curve-nbd mds rebuild --chunkserver 10.0.0.2:6710 --dry-run
   curve-nbd mds rebuild --chunkserver 10.0.0.2:6710 --data-dir /var/lib/curve-mds
   curve-nbd mds --data-dir /var/lib/curve-mds --listen 10.0.0.1:6700
   curve-nbd mds accept-restore --mds 10.0.0.1:6700

Give the MDS an address that the chunkservers and gateways know, then have others join.
What was created in the last seconds may be missing. Its chunks are kept until you accept
that. If no chunkserver has a copy, use "mds restore" with a backup.`,
		Flags: append(linkFlags(),
			&cli.StringFlag{Name: "data-dir", Aliases: []string{"data"}, Usage: "put the metadata into `DIR`, which is new or empty", Value: defaultMDSDir, EnvVars: cmdline.Env("data-dir")},
			&cli.StringSliceFlag{Name: "chunkserver", Usage: "ask the chunkserver at `ADDR`,... (HOST:PORT), and all that it knows", EnvVars: cmdline.Env("chunkserver")},
			&cli.BoolFlag{Name: "dry-run", Usage: "only show which copies there are"},
			&cli.BoolFlag{Name: "before-restore", Usage: "take a copy from before a restore that nobody has accepted"},
			mdsFlag("make sure that no MDS runs at `ADDR`,... (HOST:PORT), beside those that the chunkservers know"),
			outputFlag(),
			cmdline.ConfigFlag(),
		),
		Action: rebuildMDS,
	}
}

func rebuildMDS(ctx *cli.Context) error {
	if _, err := cmdline.Arguments(ctx); err != nil {
		return err
	}
	addresses := ctx.StringSlice("chunkserver")
	if len(addresses) == 0 {
		return usage.Errorf("which chunkservers have the metadata? Name one that runs with --chunkserver HOST:PORT")
	}
	working, stop := untilSignal(ctx)
	defer stop()
	links, err := commandLinks(ctx)
	if err != nil {
		return err
	}
	dial := links.Dial(identity.Chunkserver)
	copies := remote.FindCopies(working, addresses, dial)
	for _, address := range slices.Sorted(maps.Keys(copies.Silent)) {
		fmt.Fprintf(ctx.App.ErrWriter, "no answer: %v\n", copies.Silent[address])
	}
	if ctx.Bool("dry-run") && len(copies.Found) > 0 {
		return show(ctx, copiesOf(copies.Found))
	}
	candidates := slices.DeleteFunc(slices.Clone(copies.Found), func(c remote.MetadataCopy) bool {
		return c.Replaced != ctx.Bool("before-restore")
	})
	if len(candidates) == 0 {
		return fmt.Errorf("%w: no chunkserver that answers has such a copy of the metadata: name others, or restore a backup with `curve-nbd mds restore`", backend.ErrNotFound)
	}
	if err := checkOneCluster(candidates); err != nil {
		return err
	}
	if err := checkNoneLives(ctx, candidates[0].Cluster, copies.MDS); err != nil {
		return err
	}
	if err := awaitSilence(working, ctx.App.ErrWriter, addresses, dial, copies); err != nil {
		return err
	}
	if i := slices.IndexFunc(copies.Found, func(c remote.MetadataCopy) bool { return !c.Replaced }); ctx.Bool("before-restore") && i >= 0 {
		fmt.Fprintf(ctx.App.ErrWriter, "the present metadata (volumes: %d) are left behind: volumes that were created, and parts that were written for the first time, after %s are lost. "+
			"To keep those metadata, rebuild them into another directory first, without --before-restore\n",
			copies.Found[i].Volumes, candidates[0].At.Format(time.RFC3339))
	}
	return rebuildFrom(working, ctx, candidates)
}

// awaitSilence waits until the chunkservers have missed all MDS for silentFor: one may live where this
// command does not reach it.
func awaitSilence(working context.Context, notes io.Writer, addresses []string, dial remote.Dialer, copies remote.Copies) error {
	if copies.Heard == 0 || copies.Heard >= silentFor {
		return nil
	}
	wait := silentFor - copies.Heard
	fmt.Fprintf(notes, "an MDS answered %s a moment ago: waiting %v, to see that none lives\n", copies.HeardBy.Name(), wait.Round(100*time.Millisecond))
	select {
	case <-time.After(wait):
	case <-working.Done():
		return working.Err()
	}
	copies = remote.FindCopies(working, addresses, dial)
	if copies.Heard > 0 && copies.Heard < silentFor {
		return fmt.Errorf("%w: an MDS has answered %s %s ago: stop all MDS first; to add one, start it with --join", backend.ErrBusy, copies.HeardBy.Name(), copies.Heard.Round(100*time.Millisecond))
	}
	return nil
}

// checkOneCluster refuses to choose between clusters.
func checkOneCluster(found []remote.MetadataCopy) error {
	for _, c := range found {
		if c.Cluster != found[0].Cluster {
			return fmt.Errorf("%w: the chunkservers at %s and %s belong to different clusters: name those of one", backend.ErrInvalid, found[0].Address, c.Address)
		}
	}
	return nil
}

// rebuildFrom takes the first copy that is intact.
func rebuildFrom(working context.Context, ctx *cli.Context, candidates []remote.MetadataCopy) error {
	dir := ctx.String("data-dir")
	var failed []error
	for _, c := range candidates {
		err := backup.RestoreCopy(c.At, filepath.Join(dir, replicated.FileName), time.Now(), func(w io.Writer) error { return c.Fetch(working, w) })
		if err == nil {
			fmt.Fprintf(ctx.App.ErrWriter, "%s has the metadata of %s, with %d volumes, from %s: start an MDS with it (curve-nbd mds --data-dir %s)\n",
				dir, c.At.Format(time.RFC3339), c.Volumes, c.Server.Name(), dir)
			return nil
		}
		if errors.Is(err, backend.ErrExists) || working.Err() != nil {
			return err
		}
		fmt.Fprintf(ctx.App.ErrWriter, "the copy of %s cannot be used: %v\n", c.Server.Name(), err)
		failed = append(failed, err)
	}
	return fmt.Errorf("no copy of the metadata can be used: %w", errors.Join(failed...))
}

// metadataCopies are copies of the metadata, the newest first.
type metadataCopies []metadataCopy

type metadataCopy struct {
	Chunkserver string    `json:"chunkserver"`
	Address     string    `json:"address"`
	At          time.Time `json:"at"`
	Volumes     int64     `json:"volumes"`
	Changes     uint64    `json:"changes"`
	// BeforeRestore: nobody has accepted the restore that took its place.
	BeforeRestore bool `json:"before_restore"`
}

func copiesOf(found []remote.MetadataCopy) metadataCopies {
	list := make(metadataCopies, len(found))
	for i, c := range found {
		list[i] = metadataCopy{c.Server.Name(), c.Address, c.At, c.Volumes, c.Progress.Index, c.Replaced}
	}
	return list
}

func (list metadataCopies) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Chunkserver", "Address", "Copy of", "Volumes", "Changes", "Remark"})
	for _, c := range list {
		remark := []string{}
		if c.BeforeRestore {
			remark = append(remark, "before a restore")
		}
		t.AppendRow(table.Row{c.Chunkserver, c.Address, c.At.Format(time.RFC3339), c.Volumes, c.Changes, orDash(strings.Join(remark, ", "))})
	}
}
