package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/gateway/volumetask"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
)

func volumeCloneCommand() *cli.Command {
	return &cli.Command{
		Name:      "clone",
		Usage:     "make a volume from a snapshot, without copying",
		ArgsUsage: "VOLUME[@SNAPSHOT] NAME",
		Description: `The clone can be used at once, and takes space only for what is written to it. It
reads the rest from the snapshot, its source. Without @SNAPSHOT it begins as the
volume is now. You may remove the source: its data stays while a clone needs it.
On CurveBS, flatten a clone before you rename it, snapshot it, or remove its snapshot.
The clone of an encrypted volume is encrypted too. --encrypt --full makes an encrypted
volume of a plain one.

   curve-nbd volume clone pg-data@monday test
   curve-nbd volume clone pg-data test --full    # and copy all data, as flatten does`,
		Flags:        taskFlags(&cli.BoolFlag{Name: "full", Usage: "flatten the clone; it can be used meanwhile"}, volumePoolFlag("that of the source"), encryptFlag()),
		BashComplete: completeSnapshots,
		Action:       cloneVolume,
	}
}

func cloneVolume(ctx *cli.Context) error {
	if ctx.Bool("detach") && !ctx.Bool("full") {
		return plain.UsageErrorf("--detach is for --full: without that, the command returns as soon as the clone can be used")
	}
	pool, err := chosenPool(ctx, gatewayOf(ctx, "control"))
	if err != nil {
		return err
	}
	v, err := admin.Clone(ctx.Context, gatewayOf(ctx, "control"), ctx.Args().First(), backend.VolumeSpec{Name: ctx.Args().Get(1), Pool: pool, Encrypt: ctx.Bool("encrypt")})
	if err != nil {
		return err
	}
	defer notePlainSource(ctx, v)
	if ctx.Bool("full") {
		t, err := followTask(ctx, callOf(ctx, startFlatten(v.Name)))
		if err == nil {
			err = admin.TaskError(t)
		}
		if err != nil {
			return fmt.Errorf("%s can be used, but needs its source until it is flattened: %w", v.Name, err)
		}
		if ctx.Bool("detach") {
			return show(ctx, taskView(api.TaskOf(t)))
		}
		v.SourceName = ""
	}
	return show(ctx, viewOf(v))
}

func volumeFlattenCommand() *cli.Command {
	return &cli.Command{
		Name:      "flatten",
		Usage:     "make a clone independent of its source",
		ArgsUsage: "NAME",
		Description: `Copies to a clone what it still reads from its source. The clone can be used
meanwhile, at any gateway. It is a task, and goes on after Ctrl-C or a crash.
Snapshots that the clone had before need the source until you remove them.

   curve-nbd volume flatten test
   curve-nbd volume flatten test --detach`,
		Flags:        taskFlags(),
		BashComplete: completeVolumes,
		Action: func(ctx *cli.Context) error {
			v, err := admin.Call(ctx.Context, gatewayOf(ctx, "control"), func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
				return gw.Volume(deadline, ctx.Args().First())
			})
			if errors.Is(err, backend.ErrUnreachable) { // The task would wait for the MDS a second time. It reports all other errors.
				return err
			}
			defer notePlainSource(ctx, v)
			return runTask(ctx, new(flattened), startFlatten(ctx.Args().First()))
		},
	}
}

// notePlainSource names the plain data that an encrypted clone was made of.
func notePlainSource(ctx *cli.Context, clone backend.VolumeInfo) {
	if remains := admin.PlainRemains(ctx.Context, gatewayOf(ctx, "control"), clone); remains != "" {
		say(ctx, "note: %s", remains)
	}
}

func startFlatten(name string) admin.TaskCall {
	return func(deadline context.Context, gw *control.Client) (*controlpb.Task, error) {
		return gw.Layers().StartFlatten(deadline, &pb.GetVolumeRequest{Name: []byte(name)})
	}
}

type flattened volumetask.Flattened

func (f flattened) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Flattened", "Snapshots that still need the source"})
	t.AppendRow(table.Row{f.Volume, orDash(strings.Join(f.Dependent, ", "))})
}

// keptForClones ends the line that says that a volume or a snapshot was removed.
func keptForClones(v backend.VolumeInfo) string {
	if v.Clones == 0 {
		return ""
	}
	return fmt.Sprintf("; what its clones (%d) read stays until they are flattened or purged", v.Clones)
}
