package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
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
	args, err := arguments(ctx, "NAME", "NEW-NAME")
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
	path := ctx.String("tab")
	has := func(e tabLine) bool {
		name, err := parseImage(e.image)
		return err == nil && strings.TrimPrefix(name.volume, "/") == before.Name && (!name.isCurves() || name.checkCluster(deadline, ctx, served) == nil)
	}
	renamed := func(e tabLine) string {
		var name imageName
		if served != nil { // user and cluster stay
			name, _ = parseImage(e.image)
		}
		name.volume = after.Name
		return name.String()
	}
	t, err := readTab(path)
	if err != nil {
		return err
	}
	for _, e := range t.entries() {
		if has(e) {
			return editTab(path, func(t *curvetab) {
				for i, e := range t.lines {
					if e.image != "" && has(e) {
						t.lines[i].image = renamed(e)
					}
				}
			})
		}
	}
	return nil
}
