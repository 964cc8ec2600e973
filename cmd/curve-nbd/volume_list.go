package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
)

func volumeListCommand() *cli.Command {
	return &cli.Command{
		Name:      "list",
		Aliases:   []string{"ls"},
		Usage:     "list volumes",
		ArgsUsage: "[DIRECTORY]",
		Args:      true,
		Description: `Lists the volumes under a directory, or all.

   curve-nbd volume list
   curve-nbd volume list team -o json
   curve-nbd volume list --recycled`,
		Flags:  resultFlags(&cli.BoolFlag{Name: "recycled", Usage: "list the recycle bin instead"}),
		Action: listVolumes,
	}
}

func volumeRecycledCommand() *cli.Command {
	return &cli.Command{
		Name:  "recycled",
		Usage: "list the recycle bin, oldest first",
		Description: `Lists removed volumes whose data is still there, as volume list --recycled does.

   curve-nbd volume recycled
   curve-nbd volume recover pg-data`,
		Flags:  resultFlags(),
		Action: listRecycled,
	}
}

func listVolumes(ctx *cli.Context) error {
	if ctx.Bool("recycled") {
		if _, err := cmdline.Arguments(ctx); err != nil {
			return err
		}
		return listRecycled(ctx)
	}
	return atMostOneArgument(atGateway(listDirectory))(ctx)
}

func listDirectory(ctx *cli.Context, deadline context.Context, gw *control.Client) error {
	vs, err := gw.Volumes(deadline, ctx.Args().First())
	if err == nil && strings.Trim(ctx.Args().First(), "/") == "" {
		defer noteUnlisted(deadline, ctx, gw)
	}
	list := api.VolumesOf(vs)
	if err == nil {
		err = addAttached(deadline, gw, list)
	}
	return showOrFail(ctx, volumeList(list), err)
}

func listRecycled(ctx *cli.Context) error {
	return withGateway(ctx, func(deadline context.Context, gw *control.Client) error {
		vs, err := gw.Recycled(deadline)
		return showOrFail(ctx, recycledList(api.VolumesOf(vs)), err)
	})
}

// recycledList is the recycle bin: the same JSON as any listing.
type recycledList []api.Volume

func (list recycledList) Table(t table.Writer) {
	withPool, withLock := poolColumn(list, poolText), lockColumn(list)
	t.AppendHeader(withLock(withPool(table.Row{"Name", "ID", "Size", "Recycled"}, "Pool"), "Locked until"))
	for _, v := range list {
		if v.Purged {
			v.RecycledAt += ", and purged"
		}
		t.AppendRow(withLock(withPool(table.Row{plain.Name(v.Name), v.ID, plain.Size(v.SizeBytes), v.RecycledAt}, poolText(v)), v.LockedUntil))
	}
}

// noteUnlisted says that the list of all volumes may lack some.
func noteUnlisted(deadline context.Context, ctx *cli.Context, gw *control.Client) {
	if served, _ := admin.CurveBSOf(deadline, gw); served != nil && served.User != curvebs.Root {
		fmt.Fprintf(ctx.App.ErrWriter, "note: CurveBS lets only root list /. These are the volumes in %s/, and others that this gateway has seen. "+
			"`volume list DIRECTORY` and `volume info NAME` find more\n", plain.Name(served.User))
	}
}

func volumeInfoCommand() *cli.Command {
	return &cli.Command{
		Name:      "info",
		Usage:     "show one volume",
		ArgsUsage: "NAME",
		Description: `Shows everything about a volume, and the disk space that it takes.

   curve-nbd volume info pg-data
   curve-nbd volume info pg-data -o json`,
		Flags:        resultFlags(),
		BashComplete: completeVolumes,
		Action: func(ctx *cli.Context) error {
			v, allocated, err := volumeAndUsage(ctx)
			view := viewOf(v)
			if v.ID != 0 && errors.Is(err, backend.ErrNotSupported) { // CurveBS has it, but we cannot reach its chunks
				say(ctx, "note: %s", plain.Name(err.Error()))
				return show(ctx, view)
			}
			view.AllocatedBytes = &allocated
			one := []api.Volume{api.Volume(view)}
			if err == nil {
				err = withGateway(ctx, func(deadline context.Context, gw *control.Client) error {
					if v.Mirror != "" {
						if all, _ := admin.Mirrors(deadline, gw, v.Name); len(all) > 0 { // The mirror may just have ended.
							one[0].Mirror = &all[0]
						}
					}
					return addAttached(deadline, gw, one)
				})
			}
			return showOrFail(ctx, volumeView(one[0]), err)
		},
	}
}

func volumeDuCommand() *cli.Command {
	return &cli.Command{
		Name:      "du",
		Usage:     "show the disk space that a volume takes",
		ArgsUsage: "NAME",
		Description: `Shows the size of a volume and the disk space that it takes, including metadata.
Trimmed data takes no space. The figure of a volume includes its snapshots. That of a
snapshot is the data that it shows, which it may share with others.

   curve-nbd volume du pg-data
   curve-nbd volume du pg-data -o json`,
		Flags:        resultFlags(),
		BashComplete: completeVolumes,
		Action: func(ctx *cli.Context) error {
			v, allocated, err := volumeAndUsage(ctx)
			return showOrFail(ctx, usageView{Name: v.Name, SizeBytes: v.Size, AllocatedBytes: allocated}, err)
		},
	}
}

type usageView api.Usage

func (u usageView) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Name", "Size", "Allocated"})
	t.AppendRow(table.Row{plain.Name(u.Name), plain.Size(u.SizeBytes), plain.Size(u.AllocatedBytes)})
}

func volumeAndUsage(ctx *cli.Context) (v backend.VolumeInfo, allocated int64, err error) {
	err = attend(ctx, "du", func(work context.Context, gw *control.Client) (err error) {
		if v, err = gw.Volume(work, ctx.Args().First()); err != nil {
			return err
		}
		if v.State == backend.VolumeSnapshot {
			allocated, err = admin.DataBytes(work, gw, v.Name)
			return err
		}
		used, err := gw.GetUsage(work, &pb.GetVolumeRequest{Name: []byte(ctx.Args().First())})
		allocated = used.GetAllocatedBytes()
		return err
	})
	return v, allocated, err
}
