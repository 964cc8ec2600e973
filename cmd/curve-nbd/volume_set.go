package main

import (
	"context"
	"slices"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
	"github.com/opencurve/curve-nbd/gateway/control"
)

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
		Flags: slices.Concat([]cli.Flag{
			&cli.Int64Flag{Name: "iops", Usage: "at most `N` requests a second, 0 for no limit", DefaultText: unchanged},
			&cli.Int64Flag{Name: "iops-burst", Usage: "allow `N` requests at once after a pause, 0 for one second's worth", DefaultText: unchanged},
			&cli.StringFlag{Name: "bps", Usage: "at most `SIZE` a second, 0 for no limit", DefaultText: unchanged},
			&cli.StringFlag{Name: "bps-burst", Usage: "allow `SIZE` at once after a pause, 0 for one second's worth", DefaultText: unchanged},
			outputFlag(),
		}, clientFlags()),
		BashComplete: completeVolumes,
		Action:       setVolume,
	}
}

func setVolume(ctx *cli.Context) error {
	args, err := cmdline.Arguments(ctx, "NAME")
	if err != nil {
		return err
	}
	given, err := givenLimits(ctx)
	if err != nil {
		return err
	}
	return showVolume(ctx, func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		v, err := gw.Volume(deadline, args[0])
		if err != nil {
			return v, err
		}
		qos, err := given.change(v.QoS)
		if err != nil {
			return v, err
		}
		return gw.SetQoS(deadline, args[0], qos)
	})
}

// limits are the values of the flags that are given, by flag.
type limits map[string]int64

func givenLimits(ctx *cli.Context) (limits, error) {
	given := limits{}
	for _, flag := range []string{"iops", "iops-burst"} {
		if !ctx.IsSet(flag) {
			continue
		}
		if given[flag] = ctx.Int64(flag); given[flag] < 0 {
			return nil, usage.Errorf("--%s %d: give a number, 0 for no limit", flag, given[flag])
		}
	}
	for _, flag := range []string{"bps", "bps-burst"} {
		text := ctx.String(flag)
		if !ctx.IsSet(flag) {
			continue
		}
		given[flag] = 0
		if text == "0" {
			continue
		}
		var err error
		if given[flag], err = plain.ParseSize("--"+flag, text); err != nil {
			return nil, err
		}
	}
	if len(given) == 0 {
		return nil, usage.Errorf("nothing to change: give --iops, --bps, --iops-burst or --bps-burst")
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
			return q, usage.Errorf("--%s-burst: the volume has no limit to go with it: give --%[1]s too", c.flag)
		case *c.rate == 0:
			*c.burst = 0
		case ok:
			*c.burst = burst
		}
	}
	return q, nil
}
