package main

import (
	"cmp"
	"context"
	"errors"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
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
	volume, _, _ := backend.SplitSnapshot(args[0])
	diff := diffView{From: args[0], To: cmp.Or(ctx.Args().Get(1), volume), Ranges: []api.Range{}}
	return withGateway(ctx, func(deadline context.Context, gw *control.Client) error {
		// The deadline finds a gateway that does not answer. A large volume takes as long as it needs.
		if _, err := gw.Volume(deadline, diff.From); err != nil {
			return cmp.Or(checkSnapshots(deadline, gw, volume, err), err)
		}
		for off := int64(0); ; {
			page, err := gw.Layers().ListChanges(ctx.Context, &controlpb.ListChangesRequest{Snapshot: diff.From, Later: diff.To, Offset: off})
			if err != nil {
				return err
			}
			for _, r := range page.Ranges {
				diff.Ranges = append(diff.Ranges, api.Range{Offset: r.Offset, Length: r.Length})
				diff.ChangedBytes += r.Length
			}
			if off = page.NextOffset; off == 0 {
				return show(ctx, diff)
			}
		}
	})
}

// checkSnapshots returns backend.ErrNotSupported if the volumes of a gateway cannot have snapshots. It does not
// ask if an earlier call has failed to reach the gateway or its MDS.
func checkSnapshots(ctx context.Context, gw *control.Client, volume string, earlier error) error {
	if exitCode(earlier) == exitUnreachable {
		return nil
	}
	if _, err := gw.Snapshots(ctx, volume); errors.Is(err, backend.ErrNotSupported) {
		return err
	}
	return nil
}

type diffView api.Diff

func (d diffView) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Offset", "Length"})
	for _, r := range d.Ranges {
		t.AppendRow(table.Row{r.Offset, r.Length})
	}
	t.AppendRow(table.Row{"in all", plain.Size(d.ChangedBytes)})
}
