package main

import (
	"context"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
)

func volumeInfoCommand() *cli.Command {
	return &cli.Command{
		Name:      "info",
		Usage:     "show one volume",
		ArgsUsage: "NAME",
		Description: `Shows everything about a volume, and the disk space that it takes.

   curve-nbd volume info pg-data
   curve-nbd volume info pg-data -o json`,
		Flags:        append([]cli.Flag{outputFlag()}, clientFlags()...),
		BashComplete: completeVolumes,
		Action: func(ctx *cli.Context) error {
			return volumeAndUsage(ctx, func(v backend.VolumeInfo, allocated int64) render.Result {
				view := viewOf(v)
				view.AllocatedBytes = &allocated
				return view
			})
		},
	}
}

func volumeDuCommand() *cli.Command {
	return &cli.Command{
		Name:      "du",
		Usage:     "show the disk space that a volume takes",
		ArgsUsage: "NAME",
		Description: `Shows the size of a volume and the disk space that it takes, including metadata.
Trimmed data takes no space.

   curve-nbd volume du pg-data
   curve-nbd volume du pg-data -o json`,
		Flags:        append([]cli.Flag{outputFlag()}, clientFlags()...),
		BashComplete: completeVolumes,
		Action: func(ctx *cli.Context) error {
			return volumeAndUsage(ctx, func(v backend.VolumeInfo, allocated int64) render.Result {
				return usageView{Name: v.Name, SizeBytes: v.Size, AllocatedBytes: allocated}
			})
		},
	}
}

type usageView api.Usage

func (u usageView) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Name", "Size", "Allocated"})
	t.AppendRow(table.Row{plain.Name(u.Name), plain.Size(u.SizeBytes), plain.Size(u.AllocatedBytes)})
}

func volumeAndUsage(ctx *cli.Context, view func(backend.VolumeInfo, int64) render.Result) error {
	args, err := cmdline.Arguments(ctx, "NAME")
	if err != nil {
		return err
	}
	return withGateway(ctx, func(deadline context.Context, gw *control.Client) error {
		v, err := gw.Volume(deadline, args[0])
		if err != nil {
			return err
		}
		used, err := gw.GetUsage(deadline, &pb.GetVolumeRequest{Name: []byte(args[0])})
		if err != nil {
			return err
		}
		return show(ctx, view(v, used.AllocatedBytes))
	})
}
