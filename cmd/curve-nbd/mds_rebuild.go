package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend/identity"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/admin"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
)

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
	copies := remote.FindCopies(working, addresses, links.Dial(identity.Chunkserver))
	for _, address := range slices.Sorted(maps.Keys(copies.Silent)) {
		fmt.Fprintf(ctx.App.ErrWriter, "no answer: %v\n", copies.Silent[address])
	}
	if ctx.Bool("dry-run") && len(copies.Found) > 0 {
		return show(ctx, copiesOf(copies.Found))
	}
	c, err := admin.RebuildMDS(working, addresses, copies, ctx.Bool("before-restore"), restoreOptions(ctx))
	if err == nil {
		fmt.Fprintf(ctx.App.ErrWriter, "%s has the metadata of %s, with %d volumes, from %s: start an MDS with it (curve-nbd mds --data-dir %[1]s)\n",
			ctx.String("data-dir"), c.At.Format(time.RFC3339), c.Volumes, c.Server.Name())
	}
	return err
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
