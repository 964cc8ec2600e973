package main

import (
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/nbd/image"
	"github.com/opencurve/curve-nbd/operate/admin"
)

const (
	lazyFlag          = "lazy"
	acceptChangedFlag = "accept-changed"
)

const lazyHelp = `With --lazy the command shows a task and returns, and the volume can be used at once.
The source must be an NBD export, or a volume of another store. The gateway reads from it
what the task has not copied yet, and never writes to it. It copies no snapshots. Nothing may
write to an NBD export until the task is done. If the task ends early
or the source moves, repeat the command; the volume then keeps its size and its settings.`

// lazyFlags are shared by `volume import` and `volume copy`.
func lazyFlags() []cli.Flag {
	return []cli.Flag{
		&cli.BoolFlag{Name: lazyFlag, Usage: "let clients use the volume while a task copies it"},
		&cli.BoolFlag{Name: acceptChangedFlag, Usage: "with --lazy, go on from a source that has changed; the volume may mix old and new data"},
	}
}

func asksForLazy(ctx *cli.Context) bool { return ctx.Bool(lazyFlag) || ctx.Bool(acceptChangedFlag) }

func checkLazyFlags(ctx *cli.Context) error {
	switch format := ctx.String(formatFlag); {
	case !ctx.Bool(lazyFlag):
		return plain.UsageErrorf("--accept-changed continues a lazy import: add --lazy")
	case ctx.Bool(overwriteFlag):
		return plain.UsageErrorf("--lazy makes a new volume: leave --overwrite out")
	case ctx.IsSet(sha256Flag) || format != "" && format != image.Raw:
		return plain.UsageErrorf("--lazy reads an NBD export, which is raw and has no checksum: leave --format and --sha256 out")
	}
	return nil
}

func importLazily(ctx *cli.Context, spec backend.VolumeSpec) error {
	if err := checkLazyFlags(ctx); err != nil {
		return err
	}
	t, err := admin.ImportLazily(ctx.Context, gatewayOf(ctx, "control"), ctx.Args().First(), spec, ctx.Bool(acceptChangedFlag))
	if err != nil {
		return err
	}
	return show(ctx, taskView(api.TaskOf(t)))
}

func copyLazily(ctx *cli.Context, from, to admin.Gateway, o admin.CopyOptions) error {
	if err := checkLazyFlags(ctx); err != nil {
		return err
	}
	t, err := admin.CopyLazily(ctx.Context, from, to, o, ctx.Bool(acceptChangedFlag))
	if err != nil {
		return err
	}
	return show(ctx, taskView(api.TaskOf(t)))
}
