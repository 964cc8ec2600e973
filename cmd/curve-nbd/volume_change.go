package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/admin"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/gateway/control"
)

func volumeResizeCommand() *cli.Command {
	return &cli.Command{
		Name:      "resize",
		Usage:     "make a volume larger",
		ArgsUsage: "NAME SIZE",
		Description: `Sets the size of a volume, which may be in use. Volumes only grow: shrinking would
lose data.

   curve-nbd volume resize pg-data 20G
   curve-nbd volume resize pg-data --size 20G`,
		Flags: append([]cli.Flag{
			&cli.StringFlag{Name: "size", Aliases: []string{"s"}, Usage: "the new `SIZE`, in place of the argument"},
			outputFlag(),
		}, clientFlags()...),
		BashComplete: completeVolumes,
		Action:       resizeVolume,
	}
}

func resizeVolume(ctx *cli.Context) error {
	names := []string{"NAME", "SIZE"}
	if ctx.IsSet("size") {
		names = names[:1]
	}
	args, err := cmdline.Arguments(ctx, names...)
	if err != nil {
		return err
	}
	text := ctx.String("size")
	if len(args) == 2 {
		text = args[1]
	}
	size, err := plain.ParseSize("size", text)
	if err != nil {
		return err
	}
	return showVolume(ctx, func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		return gw.ResizeVolume(deadline, args[0], size)
	})
}

func volumeRmCommand() *cli.Command {
	return &cli.Command{
		Name:      "rm",
		Usage:     "remove a volume",
		ArgsUsage: "NAME",
		Description: `Moves a volume to the recycle bin: its name is free at once, its data is
kept for a while. Fails with exit code 4 while a client has the volume open, and says
which one, or while the volume is a unit of an iSCSI target.

   curve-nbd volume rm pg-data
   curve-nbd volume recover pg-data      # changed my mind
   curve-nbd volume rm --purge pg-data   # free the space now, for good`,
		Flags: append([]cli.Flag{
			&cli.BoolFlag{Name: "purge", Usage: "delete the data at once; this cannot be undone"},
			outputFlag(),
		}, clientFlags()...),
		BashComplete: completeVolumes,
		Action:       removeVolume,
	}
}

func removeVolume(ctx *cli.Context) error {
	args, err := cmdline.Arguments(ctx, "NAME")
	if err != nil {
		return err
	}
	purge := ctx.Bool("purge")
	return withGateway(ctx, func(deadline context.Context, gw *control.Client) error {
		v, err := gw.RemoveVolume(deadline, args[0], purge)
		if purge && errors.Is(err, backend.ErrNotFound) {
			// Not by itself: a command that is repeated would destroy an older volume of that name.
			return fmt.Errorf("%w; if it is in the recycle bin, `%s volume recover` it first", err, ctx.App.Name)
		}
		if err != nil {
			return err
		}
		if purge {
			fmt.Fprintf(ctx.App.ErrWriter, "removed %s for good%s\n", plain.Name(v.Name), keptForClones(v))
		} else {
			fmt.Fprintf(ctx.App.ErrWriter, "moved %s to the recycle bin; `%s volume recover %s` brings it back\n", plain.Name(v.Name), ctx.App.Name, recoverAs(deadline, gw, v))
		}
		// For people the line above says it all.
		if ctx.String("output") == "table" {
			return nil
		}
		return show(ctx, viewOf(v))
	})
}

func volumeRecoverCommand() *cli.Command {
	return &cli.Command{
		Name:      "recover",
		Usage:     "bring a volume back from the recycle bin",
		ArgsUsage: "NAME|ID [NEW-NAME]",
		Description: `Brings back the volume with this ID, or the last one that was removed under
this name. Give a NEW-NAME if the old name is taken.

   curve-nbd volume recycled
   curve-nbd volume recover pg-data
   curve-nbd volume recover 12 pg-data-old`,
		Flags:        append([]cli.Flag{outputFlag()}, clientFlags()...),
		BashComplete: completeRecycled,
		Action:       recoverVolume,
	}
}

func recoverVolume(ctx *cli.Context) error {
	names := []string{"NAME|ID", "NEW-NAME"}
	if ctx.NArg() < 2 {
		names = names[:1]
	}
	args, err := cmdline.Arguments(ctx, names...)
	if err != nil {
		return err
	}
	newName := ""
	if len(args) == 2 {
		newName = args[1]
	}
	return showVolume(ctx, func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		return gw.RecoverVolume(deadline, args[0], newName)
	})
}

// recoverAs returns the argument of `volume recover` for a removed volume. On CurveBS only root can use its id.
func recoverAs(deadline context.Context, gw *control.Client, v backend.VolumeInfo) string {
	if served, _ := admin.CurveBSOf(deadline, gw); served != nil && served.User != curvebs.Root {
		return plain.Name(v.Name)
	}
	return fmt.Sprint(uint64(v.ID))
}
