package main

import (
	"context"
	"errors"
	"os"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/nbd/kernel"
)

// freezer is the command that runs kernel.HoldFrozen.
var freezer = []string{"/proc/self/exe", "hold-frozen"}

func holdFrozenCommand() *cli.Command {
	return &cli.Command{
		Name: "hold-frozen", Hidden: true, ArgsUsage: "MOUNTPOINT ...",
		Usage: "keep file systems frozen for a snapshot",
		Description: `Started by volume snapshot create --freeze, which passes the file systems as
descriptors 3 and up. Thaws them when its input ends, or after 10 s.

   curve-nbd hold-frozen /mnt/data`,
		Action: func(ctx *cli.Context) error {
			return kernel.HoldFrozen(ctx.Args().Slice(), os.Stdin, ctx.App.Writer)
		},
	}
}

// createFrozen makes snapshots while the file systems on their volumes are frozen.
func createFrozen(ctx *cli.Context, names []string) error {
	g := gatewayOf(ctx, "control")
	var devices []string
	err := g.ask(ctx.Context, func(deadline context.Context, gw *control.Client) (err error) {
		devices, err = devicesToFreeze(deadline, gw, names)
		return err
	})
	if err != nil {
		return err
	}
	thaw, err := kernel.System{}.Freeze(freezer, devices)
	if err != nil {
		return err
	}
	var made []backend.VolumeInfo
	err = g.ask(ctx.Context, func(deadline context.Context, gw *control.Client) (err error) {
		made, err = gw.CreateSnapshots(deadline, names)
		return err
	})
	// Before any output, which may go to a frozen file.
	if err = errors.Join(err, thaw()); err == nil {
		return show(ctx, snapshotList(api.VolumesOf(made)))
	}
	for _, s := range made { // they are not what was asked for
		_, failed := g.volume(ctx.Context, func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
			return gw.RemoveSnapshot(deadline, s.Name)
		})
		err = errors.Join(err, failed)
	}
	return err
}

func devicesToFreeze(ctx context.Context, gw *control.Client, snapshots []string) (paths []string, err error) {
	mapped, err := gw.ListDevices(ctx, &controlpb.ListDevicesRequest{})
	if err != nil {
		return nil, err
	}
	for _, name := range snapshots {
		volume, _, ok := backend.SplitSnapshot(name)
		if !ok {
			return nil, usage.Errorf("%q: write VOLUME@SNAPSHOT", name)
		}
		if err := checkSnapshots(ctx, gw, volume, nil); err != nil { // before anything is frozen
			return nil, err
		}
		before := len(paths)
		for _, d := range mapped.Devices {
			if d.Volume == volume && !d.ReadOnly {
				paths = append(paths, d.Path)
			}
		}
		if len(paths) == before {
			return nil, usage.Errorf("this gateway has not mapped %q for writing: run the command where it is mounted, or leave --freeze out", volume)
		}
	}
	return paths, nil
}
