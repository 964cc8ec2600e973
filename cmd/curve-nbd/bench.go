package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/bench"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

const (
	defaultBenchTime = 2 * time.Second
	defaultBenchSize = 256 << 20
)

func benchCommand() *cli.Command {
	return &cli.Command{
		Name:  "bench",
		Usage: "measure the IO path without a network",
		Description: `Sends random requests through the gateway pipeline, exactly as a front end
does, on a volume of its own. Backend null stores nothing and shows the cost
of the pipeline; memory keeps data in RAM; embedded writes to a new directory
below --dir, removed afterwards. Volumes are written once before they are read.

Every combination is one row: CPU is user and system time of the whole process
for one request; allocations are the Go heap's. Writes are acknowledged as the
gateway does it: from a volatile cache, without a flush.

   curve-nbd bench
   curve-nbd bench --backend embedded --op write --block-size 4k,1M --depth 1,32
   curve-nbd bench --backend memory --time 10s -o json`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "backend", Usage: "`null,memory,embedded`", Value: "null,memory,embedded"},
			&cli.StringFlag{Name: "op", Usage: "`read,write`", Value: "read,write"},
			&cli.StringFlag{Name: "block-size", Usage: "request `SIZE`,...", Value: "4k"},
			&cli.StringFlag{Name: "depth", Usage: "keep `N`,... requests in flight", Value: "1,32"},
			&cli.DurationFlag{Name: "time", Usage: "measure each row for `D`", Value: defaultBenchTime},
			&cli.StringFlag{Name: "size", Aliases: []string{"s"}, Usage: "`SIZE` of the volume", Value: plain.Size(defaultBenchSize)},
			&cli.StringFlag{Name: "dir", Usage: "where embedded keeps its data, a `DIR`", DefaultText: "the system's directory for temporary files"},
			outputFlag(),
		},
		Action: runBench,
	}
}

func runBench(ctx *cli.Context) error {
	plan, err := benchPlanOf(ctx)
	if err != nil {
		return err
	}
	rows, err := plan.Run(ctx.Context, func(row bench.Row) {
		if ctx.String("output") != "table" {
			say(ctx, "%s %s %s depth %d: %.0f IOPS",
				row.Backend, row.Op, plain.Size(row.BlockSize), row.Depth, row.IOPS)
		}
	})
	return showOrFail(ctx, benchRows(rows), err)
}

func benchPlanOf(ctx *cli.Context) (bench.Plan, error) {
	p := bench.Plan{Backends: strings.Split(ctx.String("backend"), ","), Time: ctx.Duration("time"), Dir: ctx.String("dir")}
	for _, name := range p.Backends {
		if !slices.Contains(bench.Backends, name) {
			return p, plain.UsageErrorf("--backend %q: use %s", name, strings.Join(bench.Backends, ", "))
		}
	}
	for name := range strings.SplitSeq(ctx.String("op"), ",") {
		switch name {
		case "read":
			p.Ops = append(p.Ops, backend.OpRead)
		case "write":
			p.Ops = append(p.Ops, backend.OpWrite)
		default:
			return p, plain.UsageErrorf("--op %q: use read or write", name)
		}
	}
	var err error
	if p.Size, err = plain.ParseSize("--size", ctx.String("size")); err != nil {
		return p, err
	}
	for text := range strings.SplitSeq(ctx.String("block-size"), ",") {
		size, err := plain.ParseSize("--block-size", text)
		if err != nil {
			return p, err
		}
		if size%backend.DefaultBlockSize != 0 || size > gateway.MaxBuffer || size > p.Size {
			return p, plain.UsageErrorf("--block-size %s: use a multiple of %d, at most %s and at most --size",
				text, backend.DefaultBlockSize, plain.Size(gateway.MaxBuffer))
		}
		p.BlockSizes = append(p.BlockSizes, size)
	}
	for text := range strings.SplitSeq(ctx.String("depth"), ",") {
		depth, err := strconv.Atoi(text)
		if err != nil || depth < 1 || depth > gateway.ClientMaxRequests {
			return p, plain.UsageErrorf("--depth %q: use a number from 1 to %d", text, gateway.ClientMaxRequests)
		}
		p.Depths = append(p.Depths, depth)
	}
	if p.Time <= 0 {
		return p, plain.UsageErrorf("--time %s: use a time above zero, such as 2s", p.Time)
	}
	return p, nil
}

type benchRows []bench.Row

func (rows benchRows) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Backend", "Op", "Size", "Depth", "IOPS", render.Minor("MiB/s"), "p50", render.Minor("p95"), "p99", "p99.9", "Max", "CPU/IO", render.Minor("Allocs/IO")})
	for _, r := range rows {
		t.AppendRow(table.Row{r.Backend, r.Op, plain.Size(r.BlockSize), r.Depth,
			fmt.Sprintf("%.0f", r.IOPS), fmt.Sprintf("%.1f", r.BytesPerSecond/(1<<20)),
			nsText(r.P50), nsText(r.P95), nsText(r.P99), nsText(r.P999), nsText(r.Max),
			nsText(int64(r.CPUPerIO)), fmt.Sprintf("%.2f", r.AllocsPerIO)})
	}
}

// nsText is a duration with three or four digits.
func nsText(ns int64) string {
	d := time.Duration(ns)
	for _, unit := range []time.Duration{time.Second, time.Millisecond, time.Microsecond} {
		if d >= unit {
			return d.Round(unit / 100).String()
		}
	}
	return d.String()
}
