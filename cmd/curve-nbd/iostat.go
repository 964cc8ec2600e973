package main

import (
	"context"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/top"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/monitor"
)

func iostatCommand() *cli.Command {
	return &cli.Command{
		Name:  "iostat",
		Usage: "print the load of the open volumes",
		Description: `Prints the IO of the last second, the longest queue first. With -o json, each
report of a series is one line.

   curve-nbd iostat
   curve-nbd iostat --count 12 --interval 5s -o json`,
		Flags: resultFlags(
			&cli.IntFlag{Name: "count", Usage: "print `N` reports; 0 for no end", DefaultText: "1, or no end with --interval"},
			&cli.DurationFlag{Name: "interval", Usage: "print a report every `D`", Value: time.Second},
		),
		Action: iostat,
	}
}

func iostat(ctx *cli.Context) error {
	left, interval, write := ctx.Int("count"), ctx.Duration("interval"), showNext
	switch {
	case left < 0:
		return plain.UsageErrorf("--count %d: give 0 or more", left)
	case interval < time.Second:
		return plain.UsageErrorf("--interval %s: give 1s or more", interval)
	case !ctx.IsSet("count") && !ctx.IsSet("interval"):
		left, write = 1, show
	}
	return repeat(ctx, interval, func(running context.Context) (bool, error) {
		var v iostatView
		if err := gatewayOf(ctx, "control").View(running, "iostat", nil, &v); err != nil {
			return false, err
		}
		if v.Partial {
			say(ctx, "note: %s", top.Partial)
		}
		left--
		return left == 0, write(ctx, v)
	})
}

type iostatView monitor.IOStat

func (v iostatView) Table(t table.Writer) { top.Loads("volume", v.Volumes).Table(t) }
