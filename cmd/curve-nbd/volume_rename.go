package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/curvetab"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

func volumeRenameCommand() *cli.Command {
	return &cli.Command{
		Name:      "rename",
		Aliases:   []string{"mv"},
		Usage:     "give a volume another name",
		ArgsUsage: "NAME NEW-NAME",
		Description: `Data, size and settings stay as they are. Fails with exit code 4 while a client has the
volume open, while it is mapped to a device, and while it is a unit of an iSCSI target;
with exit code 5 when NEW-NAME is taken.

   curve-nbd volume rename pg-data pg-data-old
   curve-nbd volume rename pg-data archive/2026/pg-data

The table of devices to map at boot gets the new name too. Other places that say
/dev/curve/NAME, such as /etc/fstab, you must change yourself.`,
		Flags:        append([]cli.Flag{tabFlag(), outputFlag()}, clientFlags()...),
		BashComplete: completeVolumes,
		Action:       renameVolume,
	}
}

func renameVolume(ctx *cli.Context) error {
	args, err := cmdline.Arguments(ctx, "NAME", "NEW-NAME")
	if err != nil {
		return err
	}
	return withGateway(ctx, func(deadline context.Context, gw *control.Client) error {
		before, err := gw.Volume(deadline, args[0])
		if err != nil {
			return err
		}
		served, err := curveBSOf(deadline, gw)
		if err != nil {
			return err
		}
		v, err := gw.RenameVolume(deadline, args[0], args[1])
		if err != nil {
			return err
		}
		if err := renameInTab(deadline, ctx, served, before, v); err != nil {
			return fmt.Errorf("it is %s now, but will be looked for under its old name at boot: %w", v.Name, err)
		}
		return show(ctx, viewOf(v))
	})
}

// renameInTab renames the volume in the table of devices to map at boot. It writes only a
// table that has the volume: most users may not write it.
func renameInTab(deadline context.Context, ctx *cli.Context, served *controlpb.CurveBS, before, after backend.VolumeInfo) error {
	rename := func(image string) string {
		name, err := curvetab.ParseImage(image)
		if err != nil || strings.TrimPrefix(name.Volume, "/") != before.Name || name.IsCurves() && checkCluster(deadline, ctx, name, served) != nil {
			return image
		}
		if served == nil { // on CurveBS, user and cluster stay
			name = curvetab.Image{}
		}
		name.Volume = after.Name
		return name.String()
	}
	if t, err := curvetab.Read(ctx.String("tab")); err != nil || !t.Rename(rename) {
		return err
	}
	return curvetab.Edit(ctx.String("tab"), func(t *curvetab.Table) { t.Rename(rename) })
}
