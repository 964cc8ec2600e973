package main

import (
	"context"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

func poolCommand() *cli.Command {
	return &cli.Command{
		Name:  "pool",
		Usage: "keep kinds of disks apart in a cluster",
		Description: `A pool has its own disks, replica count and failure domain, and each volume is in one
pool. Disks and volumes for which you name none are in the pool "default".

   curve-nbd pool create bulk
   curve-nbd pool list`,
		Subcommands: []*cli.Command{poolCreateCommand(), poolListCommand(), poolSetCommand(), poolRmCommand()},
	}
}

func parsePool(name string) (string, error) { return name, backend.CheckPoolName(name) }

func poolCreateCommand() *cli.Command {
	return &cli.Command{
		Name:      "create",
		Usage:     "create a pool without disks",
		ArgsUsage: "POOL",
		Description: `Give it disks with --pool of cluster add-disk, cluster join or chunkserver. It takes
volumes once it has a failure domain for each replica. That domain cannot change, and after
the first pool, the cluster cannot go back to a release without pools.

   curve-nbd pool create bulk
   curve-nbd pool create scratch --replicas 1`,
		Flags: topologyFlags(
			&cli.IntFlag{Name: "replicas", Value: 3, Usage: "keep `N` copies of all data"},
			&cli.StringFlag{Name: "failure-domain", Value: string(backend.DomainMachine), Usage: "each replica needs a `disk|machine|zone` of its own"},
		),
		Action: atMDSAbout(parsePool, func(ctx *cli.Context, deadline context.Context, meta *remote.Meta, name string) error {
			pool := backend.Pool{Name: name, Replicas: ctx.Int("replicas"), Domain: backend.FailureDomain(ctx.String("failure-domain"))}
			if err := meta.CreatePool(deadline, pool); err != nil {
				return err
			}
			warnOfFewReplicas(ctx, pool.Replicas)
			return report(ctx, nil, "pool %[1]s is set up: give it disks with `sudo curve-nbd cluster add-disk DIR --pool %[1]s`", name)
		}),
	}
}

func warnOfFewReplicas(ctx *cli.Context, replicas int) {
	switch replicas {
	case 1:
		say(ctx, "warning: with one replica, the loss of any disk costs all volumes of the pool")
	case 2:
		say(ctx, "warning: a quorum of two replicas needs both, so IO waits while any disk of the pool is down")
	}
}

func poolSetCommand() *cli.Command {
	return &cli.Command{
		Name:      "set",
		Usage:     "change the replica count of a pool, or require encryption in it",
		ArgsUsage: "POOL",
		Description: `The copysets change in the background, and "curve-nbd cluster status" says how many are
left. A higher count needs as many failure domains, and room. A lower one needs --yes.
With --encrypt, its new volumes are encrypted, and no plain volume moves into it.

   curve-nbd pool set default --replicas 3
   curve-nbd pool set default --encrypt`,
		Flags: topologyFlags(
			&cli.IntFlag{Name: "replicas", Usage: "keep `N` copies of all data", DefaultText: "none"},
			&cli.BoolFlag{Name: "yes", Usage: "confirm that a lower count deletes replicas"},
			&cli.BoolFlag{Name: "encrypt", Usage: "encrypt all new volumes; --encrypt=false ends that"},
		),
		Action: atMDSAbout(parsePool, func(ctx *cli.Context, deadline context.Context, meta *remote.Meta, name string) error {
			replicas := ctx.Int("replicas")
			if ctx.IsSet("encrypt") {
				if _, err := meta.RequireEncryption(deadline, name, ctx.Bool("encrypt")); err != nil || !ctx.IsSet("replicas") {
					return report(ctx, err, "pool %s is changed: `curve-nbd key status` shows where encryption is required", name)
				}
			}
			if !ctx.IsSet("replicas") {
				return plain.UsageErrorf("missing flag --replicas: give the new replica count, or --encrypt")
			} else if err := meta.SetReplicas(deadline, name, replicas, ctx.Bool("yes")); err != nil {
				return err
			}
			warnOfFewReplicas(ctx, replicas)
			return report(ctx, nil, "the replica count of pool %s is changing to %d: `curve-nbd cluster status` shows how far that is", name, replicas)
		}),
	}
}

func poolRmCommand() *cli.Command {
	return &cli.Command{
		Name:      "rm",
		Usage:     "remove a pool that has no volumes and no disks",
		ArgsUsage: "POOL",
		Description: `Move or purge its volumes first, and then remove its disks.

   curve-nbd pool rm scratch`,
		Flags: topologyFlags(),
		Action: atMDSAbout(parsePool, func(ctx *cli.Context, deadline context.Context, meta *remote.Meta, name string) error {
			return report(ctx, meta.RemovePool(deadline, name), "pool %s was removed", name)
		}),
	}
}

func poolListCommand() *cli.Command {
	return &cli.Command{
		Name:    "list",
		Aliases: []string{"ls"},
		Usage:   "list the pools",
		Description: `VOLUMES includes those in the recycle bin. "curve-nbd df" shows the space of each pool.

   curve-nbd pool list`,
		Flags: topologyFlags(outputFlag()),
		Action: atMDS(func(ctx *cli.Context, deadline context.Context, meta *remote.Meta) error {
			all, err := meta.ListPools(deadline)
			list := poolList{}
			for _, p := range all {
				list = append(list, poolRow{p.Name, p.Replicas, string(p.Domain), p.Disks, p.Volumes, p.Awaited})
			}
			return showOrFail(ctx, list, err)
		}),
	}
}

// poolList is what `pool list` prints.
type poolList []poolRow

type poolRow struct {
	Name          string `json:"name"`
	Replicas      int    `json:"replicas"`
	FailureDomain string `json:"failure_domain"`
	Disks         int    `json:"disks"`
	Volumes       int    `json:"volumes"`
	// Needs is "" for a pool that takes volumes.
	Needs string `json:"needs"`
}

func (list poolList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Name", "Replicas", "Failure domain", "Disks", "Volumes", "Needs"})
	for _, p := range list {
		t.AppendRow(table.Row{plain.Name(p.Name), p.Replicas, p.FailureDomain, p.Disks, p.Volumes, orDash(p.Needs)})
	}
}

// poolColumn returns a function that adds a cell to a row, if any of the listed things is in a named pool.
func poolColumn[T any](list []T, poolOf func(T) string) func(row table.Row, pool string) table.Row {
	for _, one := range list {
		if poolOf(one) != "" {
			return func(row table.Row, pool string) table.Row { return append(row, plain.Name(backend.PoolName(pool))) }
		}
	}
	return func(row table.Row, _ string) table.Row { return row }
}

// poolText says where a volume is, "" if it is wholly in the default pool.
func poolText(v api.Volume) string {
	if v.MovingFrom == "" {
		return v.Pool
	}
	return backend.PoolName(v.Pool) + ", moving from " + v.MovingFrom
}
