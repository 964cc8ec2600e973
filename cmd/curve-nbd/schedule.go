package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

func chunkserverMaintainCommand() *cli.Command {
	return &cli.Command{
		Name:      "maintain",
		Usage:     "say that a chunkserver will be away for some time",
		ArgsUsage: "CHUNKSERVER",
		Description: `Others lead its copysets from now on, and its replicas are not made again while it is
away. The maintenance ends by itself; after that the chunkserver counts as any other.
It is refused if a copyset would have no majority without this chunkserver.

   curve-nbd chunkserver maintain cs2 --for 1h
   curve-nbd chunkserver maintain cs2 --for 0     # it is back earlier`,
		Flags: topologyFlags(setting("for", time.Hour, "it ends by itself after `D`; 0 ends it now")),
		Action: func(ctx *cli.Context) error {
			id, err := parseChunkserver(ctx.Args().First())
			if err != nil {
				return err
			}
			d := ctx.Duration("for")
			if d < 0 {
				return plain.UsageErrorf("--for %s: give a time above zero, or 0 to end the maintenance", d)
			}
			return withMDS(ctx, func(deadline context.Context, meta *remote.Meta) error {
				err := meta.Maintain(deadline, id, d)
				if d == 0 {
					return report(ctx, err, "%s is not in maintenance", id.Name())
				}
				return report(ctx, err, "%s is in maintenance for %s: stop it once it leads nothing (`curve-nbd chunkserver list`)", id.Name(), durationText(d))
			})
		},
	}
}

// durationText is a duration without zeros at its end: 1h, not 1h0m0s.
func durationText(d time.Duration) string {
	text := d.String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

func clusterExplainCommand() *cli.Command {
	return &cli.Command{
		Name:      "explain",
		Usage:     "say why a copyset is where it is",
		ArgsUsage: "COPYSET",
		Description: `Says what is planned for a copyset, and for each chunkserver what speaks for or against
a replica there.

   curve-nbd cluster explain 3`,
		Flags: topologyFlags(outputFlag()),
		Action: atMDSAbout(parseCopyset, func(ctx *cli.Context, deadline context.Context, meta *remote.Meta, id backend.CopysetID) error {
			found, err := meta.Explain(deadline, id)
			if err != nil {
				return err
			}
			e := explanation{Plan: found.Plan, Chunkservers: []verdict{}}
			for _, v := range found.Servers {
				e.Chunkservers = append(e.Chunkservers, verdict{v.Server.Name(), v.Text})
			}
			return show(ctx, e)
		}),
	}
}

// parseCopyset reads the number of a copyset.
func parseCopyset(text string) (backend.CopysetID, error) {
	n, err := strconv.ParseUint(text, 10, 32)
	if err != nil || n == 0 {
		return 0, plain.UsageErrorf("COPYSET %q: give the number of a copyset; `curve-nbd copyset list` shows them", text)
	}
	return backend.CopysetID(n), nil
}

// explanation is what `cluster explain` prints.
type explanation struct {
	Plan         string    `json:"plan"`
	Chunkservers []verdict `json:"chunkservers"`
}

type verdict struct {
	ID  string `json:"id"`
	Why string `json:"why"`
}

func (e explanation) Table(t table.Writer) { t.AppendRow(table.Row{"Plan", e.Plan}) }

func (e explanation) Listings() []listing {
	return []listing{{Title: "Chunkservers", Result: verdicts(e.Chunkservers)}}
}

type verdicts []verdict

func (list verdicts) Table(t table.Writer) {
	t.AppendHeader(table.Row{"ID", "Why"})
	for _, v := range list {
		t.AppendRow(table.Row{v.ID, v.Why})
	}
}

func clusterSpeedCommand() *cli.Command {
	return &cli.Command{
		Name:      "speed",
		Usage:     "say how much of the disks copies may take",
		ArgsUsage: "[quiet|normal|fast]",
		Args:      true,
		Description: `Replicas are copied when chunkservers join, retire or are lost. Without an argument it
prints the present speed.

   quiet    as little as lost replicas allow
   normal   as much as clients do not notice; for lost replicas, up to a p99 of 50 ms
   fast     all there is, and more copies at a time

   curve-nbd cluster speed fast`,
		Flags: topologyFlags(),
		Action: func(ctx *cli.Context) error {
			wanted := backend.Speed("")
			if ctx.Args().Present() {
				args, err := cmdline.Arguments(ctx, "SPEED")
				if err != nil {
					return err
				}
				wanted = backend.Speed(args[0])
				if wanted != backend.SpeedQuiet && wanted != backend.SpeedNormal && wanted != backend.SpeedFast {
					return plain.UsageErrorf("speed %q: use quiet, normal or fast", args[0])
				}
			}
			return withMDS(ctx, func(deadline context.Context, meta *remote.Meta) error {
				speed, err := meta.Speed(deadline, wanted)
				if err == nil {
					fmt.Fprintln(ctx.App.Writer, speed)
				}
				return err
			})
		},
	}
}

func clusterRepairCommand() *cli.Command {
	return &cli.Command{
		Name:  "repair",
		Usage: "give up chunkservers that fell silent at once",
		Description: `If a third of the chunkservers fall silent within a minute, they will probably return: a
switch or the power has failed, not their disks. So their replicas are not made again
before you say so. Without --go this command only says which ones wait.

   curve-nbd cluster repair
   curve-nbd cluster repair --go`,
		Flags: topologyFlags(&cli.BoolFlag{Name: "go", Usage: "make their replicas again on others now"}),
		Action: atMDS(func(ctx *cli.Context, deadline context.Context, meta *remote.Meta) error {
			waiting, err := meta.RepairLost(deadline, ctx.Bool("go"))
			if err != nil {
				return err
			}
			var names []string
			for _, id := range waiting {
				names = append(names, id.Name())
			}
			to, all := ctx.App.ErrWriter, strings.Join(names, ", ")
			switch {
			case len(waiting) == 0:
				fmt.Fprintln(to, "no repair waits: what is lost is made again by itself")
			case ctx.Bool("go"):
				fmt.Fprintf(to, "the replicas of %s are made again on others\n", all)
			default:
				fmt.Fprintf(to, "these fell silent at once, and their replicas are not made again yet: %s\nnothing was changed; --go does it\n", all)
			}
			return nil
		}),
	}
}
