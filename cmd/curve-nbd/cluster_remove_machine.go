package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/identity"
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
of that machine answers; a machine that works leaves with 'cluster leave'.

   curve-nbd cluster remove-machine n3`,
		Flags: topologyFlags(),
		Action: func(ctx *cli.Context) error {
			return withStatus(ctx, func(deadline context.Context, meta *remote.Meta, _ *identity.Links, status topology.Status) (err error) {
				e := health.Evidence{Cluster: status}
				if err = status.Err; err == nil {
					e.Ledger, err = health.NewLedgerReader(meta).Read(deadline)
				}
				if err != nil {
					return err
				}
				lost, err := lostMachine(e.Machines(), ctx.Args().First())
				if err != nil {
					return err
				}
				return removeMachine(ctx, deadline, meta, lost)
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
		return nil, fmt.Errorf("%w: the cluster knows no machine %q, only: %s; for servers of release 3, use `curve-nbd mds remove` and `curve-nbd chunkserver retire`",
			backend.ErrNotFound, name, strings.Join(known, ", "))
	case len(named) > 1:
		return nil, fmt.Errorf("%w: several machines are called %q: give the address of one of %s", backend.ErrInvalid, name, strings.Join(known, ", "))
	case len(named[0].Running) > 0:
		return nil, fmt.Errorf("%w: the machine is not lost, as it runs %s: run `curve-nbd cluster leave` there", backend.ErrBusy, strings.Join(named[0].Running, ", "))
	default:
		return named[0], nil
	}
}

// removeMachine begins with the MDS, since the cluster refuses that step if it would cost the quorum.
func removeMachine(ctx *cli.Context, deadline context.Context, meta *remote.Meta, m *health.Machine) error {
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
	r, err := askRoster(ctx, deadline, meta)
	for i, g := range r.gateways {
		if g.State == roster.Online && g.Address == m.Host { // a gateway is found to be down later than the other servers
			r.gateways[i].State = roster.Down
		}
	}
	if err == nil {
		_, err = r.forget(deadline, m.Name)
	}
	return err
}
