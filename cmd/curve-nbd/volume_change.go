package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
)

func volumeResizeCommand() *cli.Command {
	return &cli.Command{
		Name:      "resize",
		Usage:     "make a volume larger",
		ArgsUsage: "NAME SIZE",
		Args:      true,
		Description: `Sets the size of a volume, which may be in use. Volumes only grow: shrinking would
lose data.

   curve-nbd volume resize pg-data 20G
   curve-nbd volume resize pg-data --size 20G`,
		Flags:        resultFlags(&cli.StringFlag{Name: "size", Aliases: []string{"s"}, Usage: "the new `SIZE`, in place of the argument"}),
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
		doubtSize(ctx, text)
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
kept for a while. Fails with exit code 4 while a client is attached at any gateway, and says
which one, or while the volume is a unit of an iSCSI target.

   curve-nbd volume rm pg-data
   curve-nbd volume recover pg-data      # changed my mind
   curve-nbd volume rm --purge pg-data   # free the space now, for good`,
		Flags:        resultFlags(&cli.BoolFlag{Name: "purge", Usage: "delete the data at once; this cannot be undone"}),
		BashComplete: completeVolumes,
		Action:       removeVolume,
	}
}

func removeVolume(ctx *cli.Context) error {
	g := gatewayOf(ctx, "control")
	name, err := admin.PresentName(ctx.Context, g, ctx.Args().First())
	if err != nil {
		return err
	}
	schedules := admin.Schedules(ctx.Context, g, name)
	remove := recycleVolume
	if ctx.Bool("purge") {
		remove = purgeVolume
	}
	if err := remove(ctx, name); err != nil || len(schedules) == 0 {
		return err
	}
	say(ctx, "this ends its scheduled %s: the next volume of this name has no schedule until `volume schedule set`", admin.Makes(schedules...))
	return nil
}

func recycleVolume(ctx *cli.Context, name string) error {
	return withGateway(ctx, func(deadline context.Context, gw *control.Client) error {
		v, err := gw.RemoveVolume(deadline, name, false)
		if err != nil {
			return err
		}
		noteUnseen(deadline, ctx, gw)
		say(ctx, "moved %s to the recycle bin; %s", plain.Name(v.Name), wayBack(deadline, ctx.App.Name, gw, v))
		return showToPrograms(ctx, viewOf(v))
	})
}

func purgeVolume(ctx *cli.Context, name string) error {
	var v backend.VolumeInfo
	err := attend(ctx, "purge", func(work context.Context, gw *control.Client) (err error) {
		if v, err = gw.RemoveVolume(work, name, true); err == nil {
			noteUnseen(work, ctx, gw)
		}
		return err
	})
	if errors.Is(err, backend.ErrNotFound) {
		// Not by itself: a command that is repeated would destroy an older volume of that name.
		return fmt.Errorf("%w; if it is in the recycle bin, `%s volume recover` it first", err, ctx.App.Name)
	}
	if err != nil {
		return err
	}
	say(ctx, "removed %s for good%s", plain.Name(v.Name), keptForClones(v))
	return showToPrograms(ctx, viewOf(v))
}

func volumeRecoverCommand() *cli.Command {
	return &cli.Command{
		Name:      "recover",
		Usage:     "bring a volume back from the recycle bin",
		ArgsUsage: "NAME|ID [NEW-NAME]",
		Description: `Brings back the volume with this ID, or the last one that was removed under
this name. Give a NEW-NAME if the old name is taken. On CurveBS before 1.2.7, only root can.

   curve-nbd volume recycled
   curve-nbd volume recover pg-data
   curve-nbd volume recover 12 pg-data-old`,
		Flags:        resultFlags(),
		BashComplete: completeRecycled,
		Action:       recoverVolume,
	}
}

func recoverVolume(ctx *cli.Context) error {
	return showVolume(ctx, func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		v, err := gw.RecoverVolume(deadline, ctx.Args().First(), ctx.Args().Get(1))
		if v.MovingFrom != "" {
			say(ctx, "warning: it was removed during a move, and needs two pools: finish that with `%s volume move %s --pool %s`",
				ctx.App.Name, plain.Name(v.Name), plain.Name(backend.PoolName(v.Pool)))
		}
		return v, err
	})
}

// wayBack says how a removed volume is recovered. On CurveBS only root can use its id.
func wayBack(deadline context.Context, program string, gw *control.Client, v backend.VolumeInfo) string {
	argument := fmt.Sprint(uint64(v.ID))
	switch served, _ := admin.CurveBSOf(deadline, gw); {
	case served != nil && v.SourceName != "":
		return "CurveBS cannot bring it back, since it is a clone that was not flattened"
	case served.GetNoRecovery() && served.User != curvebs.Root:
		return fmt.Sprintf("on this release of CurveBS, only root can bring it back, with `%s volume recover %s`", program, argument)
	case served != nil && served.User != curvebs.Root:
		argument = plain.Name(v.Name)
	}
	return fmt.Sprintf("`%s volume recover %s` brings it back", program, argument)
}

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
		Flags:        resultFlags(tabFlag()),
		BashComplete: completeVolumes,
		Action:       renameVolume,
	}
}

func renameVolume(ctx *cli.Context) error {
	v, err := admin.Rename(ctx.Context, gatewayOf(ctx, "control"), hostOf(ctx), ctx.Args().First(), ctx.Args().Get(1))
	if err == nil {
		noteAtGateway(ctx, noteUnseen)
		if schedules := admin.Schedules(ctx.Context, gatewayOf(ctx, "control"), v.Name); len(schedules) > 0 {
			say(ctx, "its scheduled %s go with it: the next volume named %s has no schedule until `volume schedule set`", admin.Makes(schedules...), plain.Name(ctx.Args().First()))
		}
	}
	return showOrFail(ctx, viewOf(v), err)
}

func volumeSetCommand() *cli.Command {
	const unchanged = "as it is"
	return &cli.Command{
		Name:      "set",
		Usage:     "change the limits of a volume",
		ArgsUsage: "NAME",
		Description: `Limits the load on a volume. A limit without a flag stays as it is; 0 removes a limit
and its burst. New limits hold within seconds, for clients of every gateway and for
requests that already wait.

   curve-nbd volume set pg-data --iops 5000 --bps 200M
   curve-nbd volume set pg-data --bps-burst 1G   # at once, after a pause
   curve-nbd volume set pg-data --iops 0         # no limit any more`,
		Flags: resultFlags(
			&cli.Int64Flag{Name: "iops", Usage: "at most `N` requests a second, 0 for no limit", DefaultText: unchanged},
			&cli.Int64Flag{Name: "iops-burst", Usage: "allow `N` requests at once after a pause, 0 for one second's worth", DefaultText: unchanged},
			&cli.StringFlag{Name: "bps", Usage: "at most `SIZE` a second, 0 for no limit", DefaultText: unchanged},
			&cli.StringFlag{Name: "bps-burst", Usage: "allow `SIZE` at once after a pause, 0 for one second's worth", DefaultText: unchanged},
		),
		BashComplete: completeVolumes,
		Action:       setVolume,
	}
}

func setVolume(ctx *cli.Context) error {
	given, err := givenLimits(ctx)
	if err != nil {
		return err
	}
	return showVolume(ctx, func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		v, err := gw.Volume(deadline, ctx.Args().First())
		if err != nil {
			return v, err
		}
		qos, err := given.change(v.QoS)
		if err != nil {
			return v, err
		}
		return gw.SetQoS(deadline, ctx.Args().First(), qos)
	})
}

// limits are the values of the flags that are given, by flag.
type limits map[string]int64

func givenLimits(ctx *cli.Context) (limits, error) {
	given := limits{}
	for _, flag := range []string{"iops", "iops-burst", "bps", "bps-burst"} {
		var err error
		switch text := ctx.String(flag); {
		case !ctx.IsSet(flag):
		case strings.HasPrefix(flag, "iops"):
			given[flag] = ctx.Int64(flag)
			if given[flag] < 0 {
				err = plain.UsageErrorf("--%s %d: give a number, 0 for no limit", flag, given[flag])
			}
		case text == "0":
			given[flag] = 0
		default:
			given[flag], err = plain.ParseSize("--"+flag, text)
		}
		if err != nil {
			return nil, err
		}
	}
	if len(given) == 0 {
		return nil, plain.UsageErrorf("nothing to change: give --iops, --bps, --iops-burst or --bps-burst")
	}
	return given, nil
}

// change returns q with these limits.
func (l limits) change(q backend.QoS) (backend.QoS, error) {
	for _, c := range []struct {
		flag        string
		rate, burst *int64
	}{
		{"iops", &q.IOPS, &q.IOPSBurst},
		{"bps", &q.BPS, &q.BPSBurst},
	} {
		if n, ok := l[c.flag]; ok {
			*c.rate = n
		}
		burst, ok := l[c.flag+"-burst"]
		switch {
		case *c.rate == 0 && burst > 0:
			return q, plain.UsageErrorf("--%s-burst: the volume has no limit to go with it: give --%[1]s too", c.flag)
		case *c.rate == 0:
			*c.burst = 0
		case ok:
			*c.burst = burst
		}
	}
	return q, nil
}
