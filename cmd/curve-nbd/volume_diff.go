package main

import (
	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/admin"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/gateway/api"
)

func snapshotDiffCommand() *cli.Command {
	return &cli.Command{
		Name:      "diff",
		Usage:     "list what has changed since a snapshot",
		ArgsUsage: "VOLUME@SNAPSHOT [VOLUME@LATER]",
		Description: `Lists the ranges of bytes that were written or trimmed after a snapshot, up to a
later one or up to now. It counts in blocks of 4 KiB, and reads no data. NBD clients
get the same from the meta context qemu:dirty-bitmap:SNAPSHOT.

   curve-nbd volume snapshot diff pg-data@monday
   curve-nbd volume snapshot diff pg-data@monday pg-data@tuesday -o json`,
		Flags:        append([]cli.Flag{outputFlag()}, clientFlags()...),
		BashComplete: completeSnapshots,
		Action:       diffSnapshot,
	}
}

func diffSnapshot(ctx *cli.Context) error {
	names := []string{"VOLUME@SNAPSHOT"}
	if ctx.NArg() > 1 {
		names = append(names, "VOLUME@LATER")
	}
	args, err := cmdline.Arguments(ctx, names...)
	if err != nil {
		return err
	}
	diff, err := admin.Diff(ctx.Context, gatewayOf(ctx, "control"), args[0], ctx.Args().Get(1))
	if err != nil {
		return err
	}
	return show(ctx, diffView(diff))
}

type diffView api.Diff

func (d diffView) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Offset", "Length"})
	for _, r := range d.Ranges {
		t.AppendRow(table.Row{r.Offset, r.Length})
	}
	t.AppendRow(table.Row{"in all", plain.Size(d.ChangedBytes)})
}
