package main

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/health"
	"github.com/opencurve/curve-nbd/operate/roster"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/pki"
)

func clusterRemoveMachineCommand() *cli.Command {
	return &cli.Command{
		Name:      "remove-machine",
		Usage:     "give up a machine that is lost for good, or stolen",
		ArgsUsage: "MACHINE",
		Description: `Run it on another machine. It takes the lost machine's MDS out of the cluster, revokes its
certificates, retires its chunkservers and forgets its gateways. The replicas are then made
again on other machines. If the machine ran an MDS, the certificate authority is replaced: all
other certificates stay valid, and all tokens end. MACHINE is the name or the address that
'cluster status' shows. It is refused while a copyset has no quorum, and without --stolen
while a server or a gateway of that machine answers.

   curve-nbd cluster remove-machine n3
   curve-nbd cluster remove-machine 10.0.0.3 --stolen`,
		Flags: topologyFlags(&cli.BoolFlag{Name: "stolen", Usage: "go on even if the machine still answers, and fail unless it is locked out"}),
		Action: func(ctx *cli.Context) error {
			return withStatus(ctx, func(deadline context.Context, meta *remote.Meta, _ *pki.Links, status topology.Status) error {
				if status.Err != nil {
					return status.Err
				}
				r, err := askRoster(ctx, deadline, meta)
				e := health.Evidence{Cluster: status, Gateways: r.gateways}
				if err == nil {
					e.Records, err = health.NewRecordsReader(meta).Read(deadline)
				}
				if err != nil {
					return err
				}
				lost, err := lostMachine(e.Machines(time.Now()), strings.Trim(ctx.Args().First(), "[]"))
				if err != nil {
					return err
				}
				if len(lost.Running) > 0 && !ctx.Bool("stolen") {
					return fmt.Errorf("%w: the machine is not lost, as it runs %s: take its servers out one by one, or run `curve-nbd cluster leave` there if it has joined; if it is in wrong hands, give --stolen",
						backend.ErrBusy, strings.Join(lost.Running, ", "))
				}
				if slices.ContainsFunc(status.Problems, func(p problem.Problem) bool { return p.Kind == problem.NoQuorum }) {
					return fmt.Errorf("%w: some copysets have no quorum, and this machine may have their last good replica: "+
						"start one of the missing chunkservers, or run `curve-nbd copyset recover` first; `curve-nbd cluster status` names them", backend.ErrBusy)
				}
				if err := removeServers(ctx, deadline, meta, lost); err != nil {
					return err
				}
				if err := lockOut(ctx, r.links, e, lost); err != nil && ctx.Bool("stolen") {
					return err
				} else if err != nil {
					say(ctx, "warning: %v", err)
				}
				err = forgetGateways(ctx.Context, r.links, r.mds, lost.Gateways)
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

// lostMachine returns the one machine with a name or an address.
func lostMachine(all []*health.Machine, name string) (*health.Machine, error) {
	var known []string
	for _, m := range all {
		known = append(known, fmt.Sprintf("%s (%s)", plain.Name(m.Name), m.Host))
	}
	switch named := slices.DeleteFunc(all, func(m *health.Machine) bool { return m.Name != name && m.Host != name }); {
	case len(named) == 0:
		return nil, fmt.Errorf("%w: the cluster knows no machine %q, but %s; a server that has never named its machine takes `curve-nbd mds remove` or `curve-nbd chunkserver retire`",
			backend.ErrNotFound, name, cmp.Or(strings.Join(known, ", "), "only servers that do not name theirs"))
	case len(named) > 1:
		return nil, fmt.Errorf("%w: several machines are called %q: give the address of one of %s", backend.ErrInvalid, name, strings.Join(known, ", "))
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

// lockOut has another MDS revoke the certificates that the machine's servers have shown.
func lockOut(ctx *cli.Context, links *pki.Links, e health.Evidence, m *health.Machine) error {
	var held []*x509.Certificate
	for _, id := range slices.Concat(m.MDS, m.Chunkservers) {
		if c := e.Records.Servers[id].Certificate; c != nil {
			held = append(held, c)
		}
	}
	var others []string
	for _, one := range e.Cluster.MDS {
		if one.Version != "" && !slices.Contains(m.MDS, one.ID) { // it answers
			others = append(others, one.Address)
		}
	}
	const byHand = "run `curve-nbd cert revoke NAME` on the machine of an MDS, with the name that `curve-nbd cert list` shows for it"
	switch {
	case links == nil:
		return fmt.Errorf("%w: the cluster runs without TLS, so only a firewall keeps the machine out", backend.ErrNotSupported)
	case len(held) == 0:
		return fmt.Errorf("%w: the machine's certificates are not known, and stay valid: %s", backend.ErrNotFound, byHand)
	}
	if err := links.LockOut(ctx.Context, others, held, nil); err != nil {
		return fmt.Errorf("%w\nthe machine's certificates stay valid: %s", err, byHand)
	}
	say(ctx, "its certificates are revoked: within 20 s, all servers refuse them")
	if len(m.MDS) == 0 {
		return nil
	}
	say(ctx, "the certificate authority is new, and all tokens have ended: back up the --tls-dir of an MDS again")
	return nil
}

// forgetGateways takes the machine's gateways off the list. One that runs would put itself back until it is refused, so
// this waits for its silence.
func forgetGateways(ctx context.Context, links *pki.Links, mds []string, gateways []roster.Gateway) (err error) {
	waiting, cancel := context.WithTimeout(ctx, 8*roster.Every)
	defer cancel()
	for _, g := range gateways {
		for g.Age < roster.Every+2*time.Second && waits.Sleep(waiting, time.Second) {
			all, _ := roster.List(waiting, links, mds)
			if i := slices.IndexFunc(all, func(now roster.Gateway) bool { return now.Owner == g.Owner }); i >= 0 {
				g = all[i]
			}
		}
		err = cmp.Or(err, roster.Forget(ctx, links, mds, g))
	}
	return err
}
