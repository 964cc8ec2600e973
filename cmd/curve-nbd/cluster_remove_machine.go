package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/identity"
	"github.com/opencurve/curve-nbd/backend/problem"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/backend/topology"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/health"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/roster"
)

func clusterRemoveMachineCommand() *cli.Command {
	return &cli.Command{
		Name:      "remove-machine",
		Usage:     "give up a machine that is lost for good",
		ArgsUsage: "MACHINE",
		Description: `Run it on another machine. It takes the lost machine's MDS out of the cluster, retires its
chunkservers and forgets its gateways. The replicas are then made again on other machines.
MACHINE is the name or the address that 'cluster status' shows. It is refused while a server
or a gateway of that machine answers, and while a copyset has no quorum.

   curve-nbd cluster remove-machine n3`,
		Flags: topologyFlags(),
		Action: func(ctx *cli.Context) error {
			return withStatus(ctx, func(deadline context.Context, meta *remote.Meta, _ *identity.Links, status topology.Status) error {
				if status.Err != nil {
					return status.Err
				}
				r, err := askRoster(ctx, deadline, meta)
				e := health.Evidence{Cluster: status, Gateways: r.gateways}
				if err == nil {
					e.Ledger, err = health.NewLedgerReader(meta).Read(deadline)
				}
				if err != nil {
					return err
				}
				lost, err := lostMachine(e.Machines(time.Now()), strings.Trim(ctx.Args().First(), "[]"))
				if err != nil {
					return err
				}
				if slices.ContainsFunc(status.Problems, func(p problem.Problem) bool { return p.Kind == problem.NoQuorum }) {
					return fmt.Errorf("%w: some copysets have no quorum, and this machine may have their last good replica: "+
						"start one of the missing chunkservers, or run `curve-nbd copyset recover` first; `curve-nbd cluster status` names them", backend.ErrBusy)
				}
				if err := removeServers(ctx, deadline, meta, lost); err != nil {
					return err
				}
				for _, g := range lost.Gateways {
					err = cmp.Or(err, roster.Forget(deadline, r.links, r.mds, g))
				}
				if len(lost.MDS) > 0 && len(status.MDS)-len(lost.MDS) == 2 {
					say(ctx, "two MDS are left, and the cluster needs both: have another machine join")
				}
				if slices.ContainsFunc(status.Problems, func(p problem.Problem) bool { return p.Kind == problem.RepairPaused }) {
					say(ctx, "many chunkservers fell silent at once, so the rebuild waits for `curve-nbd cluster repair --go`")
				}
				return err
			})
		},
	}
}

// lostMachine returns the one machine with a name or an address, if none of its servers answers.
func lostMachine(all []*health.Machine, name string) (*health.Machine, error) {
	var known []string
	for _, m := range all {
		known = append(known, fmt.Sprintf("%s (%s)", plain.Name(m.Name), m.Host))
	}
	switch named := slices.DeleteFunc(all, func(m *health.Machine) bool { return m.Name != name && m.Host != name }); {
	case len(named) == 0:
		return nil, fmt.Errorf("%w: the cluster knows no machine %q, but %s; for servers of release 3, use `curve-nbd mds remove` and `curve-nbd chunkserver retire`",
			backend.ErrNotFound, name, cmp.Or(strings.Join(known, ", "), "only servers that do not name theirs"))
	case len(named) > 1:
		return nil, fmt.Errorf("%w: several machines are called %q: give the address of one of %s", backend.ErrInvalid, name, strings.Join(known, ", "))
	case len(named[0].Running) > 0:
		return nil, fmt.Errorf("%w: the machine is not lost, as it runs %s: take its servers out one by one, or run `curve-nbd cluster leave` there if it has joined", backend.ErrBusy, strings.Join(named[0].Running, ", "))
	default:
		return named[0], nil
	}
}

// removeServers begins with the MDS, since the cluster refuses that step if it would cost the quorum.
func removeServers(ctx *cli.Context, deadline context.Context, meta *remote.Meta, m *health.Machine) error {
	for _, name := range m.MDS {
		id, _ := parseMDS(name) // the cluster has made the name
		if err := meta.RemoveMDS(deadline, id); err != nil {
			return err
		}
		say(ctx, "%s is out of the cluster", name)
	}
	for _, name := range m.Chunkservers {
		id, _ := parseChunkserver(name)
		if err := meta.Retire(deadline, id); err != nil {
			return err
		}
		say(ctx, "%s is retiring: its replicas are made again as soon as other machines can take them", name)
	}
	return nil
}
